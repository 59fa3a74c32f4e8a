<?php
// Takes its settings from the same variables as the official image.
foreach (['DB_HOST', 'DB_NAME', 'DB_USER', 'DB_PASSWORD'] as $name) {
    $file = getenv("WORDPRESS_{$name}_FILE");
    define($name, $file ? trim(file_get_contents($file)) : getenv("WORDPRESS_$name"));
}
$table_prefix = getenv('WORDPRESS_TABLE_PREFIX') ?: 'wp_';
define('DB_CHARSET', 'utf8mb4');
define('WP_DEFAULT_THEME', 'twentytwentyone');
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('WP_DEBUG', (bool) getenv('WORDPRESS_DEBUG'));
eval(getenv('WORDPRESS_CONFIG_EXTRA') ?: '');

defined('ABSPATH') || define('ABSPATH', __DIR__ . '/');
require_once ABSPATH . 'wp-settings.php';
