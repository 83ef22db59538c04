<?php

namespace Illuminate;

return [
    'key' => str_repeat('test', 8),
    'cipher' => 'AES-256-CBC',
    'locale' => 'en',
    'aliases' => ['Str' => Support\Str::class],
    'providers' => [
        Cookie\CookieServiceProvider::class,
        Encryption\EncryptionServiceProvider::class,
        Filesystem\FilesystemServiceProvider::class,
        Session\SessionServiceProvider::class,
        Translation\TranslationServiceProvider::class,
        View\ViewServiceProvider::class,
    ],
];
