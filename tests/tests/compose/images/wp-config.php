<?php
foreach (['HOST', 'NAME', 'USER', 'PASSWORD'] as $name) {
    define("DB_$name", getenv("WORDPRESS_DB_$name"));
}
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);
if (($_SERVER['HTTP_X_FORWARDED_PROTO'] ?? '') === 'https') {
    $_SERVER['HTTPS'] = 'on';
}
$table_prefix = 'wp_';
require_once __DIR__ . '/wp-settings.php';
