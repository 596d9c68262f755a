<?php

require __DIR__ . '/bootstrap.php';

$migrations = [
    'CREATE TABLE notes (key text PRIMARY KEY, body text NOT NULL)',
];

$db = database();
$db->beginTransaction();
$db->exec('CREATE TABLE IF NOT EXISTS migrations (number integer PRIMARY KEY)');
$done = $db->query('SELECT count(*) FROM migrations')->fetchColumn();
foreach (array_slice($migrations, $done, preserve_keys: true) as $number => $statement) {
    $db->exec($statement);
    $db->exec("INSERT INTO migrations VALUES ($number)");
}
$db->commit();
