<?php

define('RELEASE', trim(file_get_contents(__DIR__ . '/RELEASE')));

function database(): PDO
{
    return new PDO('pgsql:host=db', 'postgres', getenv('POSTGRES_PASSWORD'));
}
