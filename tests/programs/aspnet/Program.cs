// A shop with cookie authentication. A user with many groups gets a split cookie.
using System.Collections.Concurrent;
using System.Security.Claims;
using Microsoft.AspNetCore.Authentication;
using Microsoft.AspNetCore.DataProtection;

var builder = WebApplication.CreateBuilder(args);
builder.Services.AddDataProtection().PersistKeysToFileSystem(new DirectoryInfo("keys"));
builder.Services.AddAuthentication().AddCookie();
var app = builder.Build();
var payers = new ConcurrentQueue<string>();

app.MapPost("/login", (HttpContext context, string user, int groups) =>
{
    var claims = Enumerable.Range(0, groups)
        .Select(_ => new Claim("group", Guid.NewGuid().ToString()))
        .Append(new Claim(ClaimTypes.Name, user));
    return context.SignInAsync(new ClaimsPrincipal(new ClaimsIdentity(claims, "password")));
});

app.MapGet("/me", (ClaimsPrincipal principal) =>
    principal.Identity?.Name is { } user ? Results.Json(new { user }) : Results.Unauthorized());

app.MapPost("/payments", (ClaimsPrincipal principal) =>
{
    var user = principal.Identity?.Name ?? "guest";
    payers.Enqueue(user);
    return Results.Json(new { user }, statusCode: 201);
});

app.MapGet("/payers", () => payers);
app.Run();
