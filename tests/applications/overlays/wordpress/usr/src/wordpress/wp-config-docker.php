<?php
// The settings are read from the environment on each request: WORDPRESS_NAME, or the file that WORDPRESS_NAME_FILE names.
function setting($name, $default)
{
    if ($file = getenv("WORDPRESS_{$name}_FILE")) {
        return rtrim(file_get_contents($file), "\r\n");
    }
    $value = getenv("WORDPRESS_$name");
    return $value === false ? $default : $value;
}

foreach (['HOST' => 'mysql', 'NAME' => 'wordpress', 'USER' => '', 'PASSWORD' => '', 'CHARSET' => 'utf8'] as $name => $default) {
    define("DB_$name", setting("DB_$name", $default));
}
foreach (['AUTH', 'SECURE_AUTH', 'LOGGED_IN', 'NONCE'] as $use) {
    foreach (["{$use}_KEY", "{$use}_SALT"] as $name) {
        define($name, setting($name, "$name GENERATED"));
    }
}
$table_prefix = setting('TABLE_PREFIX', 'wp_');
define('WP_DEBUG', (bool) setting('DEBUG', ''));
if (str_contains($_SERVER['HTTP_X_FORWARDED_PROTO'] ?? '', 'https')) {
    $_SERVER['HTTPS'] = 'on';
}
eval(setting('CONFIG_EXTRA', ''));

// Unlike the official image, this one asks no server for updates, since tests send nothing out of the lab.
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);

defined('ABSPATH') || define('ABSPATH', __DIR__ . '/');
require_once ABSPATH . 'wp-settings.php';
