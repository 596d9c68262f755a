<?php

require __DIR__ . '/bootstrap.php';

header('X-Release: ' . RELEASE);

function stream_events(): void
{
    header('Content-Type: text/event-stream');
    header('X-Accel-Buffering: no');
    set_time_limit(0);
    while (true) {
        echo 'data: ', RELEASE, "\n\n";
        flush();
        usleep(500_000);
    }
}

function handle(string $path): array
{
    if ($path === '/') {
        $schema = database()->query('SELECT count(*) FROM migrations')->fetchColumn();
        return [200, json_encode(['schema' => $schema])];
    }
    $key = basename($path);
    if ($_SERVER['REQUEST_METHOD'] === 'POST') {
        $insert = database()->prepare('INSERT INTO notes (key, body) VALUES (?, ?)');
        $insert->execute([$key, file_get_contents('php://input')]);
        return [201, ''];
    }
    $select = database()->prepare('SELECT body FROM notes WHERE key = ?');
    $select->execute([$key]);
    $note = $select->fetchColumn();
    return $note === false ? [404, 'no such note'] : [200, $note];
}

if ($_SERVER['REQUEST_URI'] === '/live') {
    stream_events();
}
try {
    [$status, $body] = handle($_SERVER['REQUEST_URI']);
} catch (PDOException $error) {
    // The connection failed (08), was ended by the server (57P) or broke (HY000).
    if (!preg_match('/^SQLSTATE\[(08|57P|HY000)/', $error->getMessage())) {
        throw $error;
    }
    header('X-Unavailable: db');
    [$status, $body] = [503, $error->getMessage()];
}
http_response_code($status);
echo $body;
