<?php
// The application of README.md for PHP under Apache, which serves /file.txt itself.

const FAILURE = 'the handler has failed';

function record(string $line): void
{
    file_put_contents(__DIR__ . '/ledger', "$line\n", FILE_APPEND);
}

function send(string $text): void
{
    echo $text;
    while (ob_get_level()) {
        ob_end_flush();
    }
    flush();
}

$path = explode('?', $_SERVER['REQUEST_URI'])[0];
if ($path === '/health') {
    if (file_exists('draining')) {
        record('draining');
        http_response_code(503);
    }
    exit;
}
$body = $path === '/refuse' ? '' : file_get_contents('php://input');
$effect = $_SERVER['HTTP_X_EFFECT'] ?? '';
record($effect);
switch ($path) {
    case '/orders':
        usleep(($_SERVER['HTTP_X_SLEEP'] ?? 0) * 1000);
        http_response_code(201);
        exit($effect);
    case '/raise-before':
        throw new RuntimeException(FAILURE);
    case '/raise-during':
        send('start');
        usleep(50_000);
        throw new RuntimeException(FAILURE);
    case '/raise-after':
        header('Content-Length: ' . strlen($effect), true, 201);
        send($effect);
        usleep(50_000);
        throw new RuntimeException(FAILURE);
    case '/refuse':
        http_response_code(401);
        exit('refused');
    case '/events':
        header('Content-Type: text/event-stream');
        header('X-Accel-Buffering: no');
        register_shutdown_function('record', "$effect:ended");
        for ($number = 0; $number < $_SERVER['HTTP_X_EVENTS']; $number++) {
            send("data: $number\n\n");
            usleep(50_000);
        }
        exit;
    case '/trailers':
        send('hello');
        exit;
    case '/respond':
        foreach (explode('|', $_SERVER['HTTP_X_HEADERS']) as $line) {
            header($line, false);
        }
        http_response_code((int) $_SERVER['HTTP_X_STATUS']);
        exit($body);
    // Only PHP has this route. getallheaders() keeps the case of each name.
    case '/charges':
        $headers = getallheaders();
        if (!isset($headers['Authorization'])) {
            http_response_code(401);
        } elseif (!isset($headers['X-Dry-Run'])) {
            record("$effect:charged");
        }
        exit;
}
echo "{$_SERVER['REQUEST_METHOD']} {$_SERVER['REQUEST_URI']}\n";
foreach (getallheaders() as $name => $value) {
    echo "$name: $value\n";
}
echo "\n$body";
