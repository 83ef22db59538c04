<?php
// A Laravel application with sessions, CSRF protection and one form.

namespace Illuminate;

require 'Illuminate/autoload.php';

$app = new Foundation\Application(__DIR__);
$app->singleton(Contracts\Debug\ExceptionHandler::class, Foundation\Exceptions\Handler::class);
$app->instance('request', $request = Http\Request::capture());
$kernel = $app->make(Foundation\Http\Kernel::class);
$kernel->bootstrap();

$app['router']->middleware([
    Cookie\Middleware\EncryptCookies::class,
    Session\Middleware\StartSession::class,
    Foundation\Http\Middleware\VerifyCsrfToken::class,
])->group(function (Routing\Router $router): void {
    $router->view('/', 'form');
    $router->get('/done', fn (): string => '<h1>Booked</h1>');
    $router->post('/bookings', function (): Http\RedirectResponse {
        file_get_contents(getenv('EFFECT_URL'));
        return redirect('/done');
    });
});
$kernel->handle($request)->send();
