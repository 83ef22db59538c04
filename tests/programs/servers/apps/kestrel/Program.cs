// The application of README.md for Kestrel.
using System.Text;
using Microsoft.AspNetCore.Http.Features;
using Microsoft.Extensions.FileProviders;

var app = WebApplication.Create(args);
var ledger = new Lock();
var files = new PhysicalFileProvider(Directory.GetCurrentDirectory());
app.UseStaticFiles(new StaticFileOptions { FileProvider = files });
app.Run(Handle);
app.Run($"http://127.0.0.1:{Environment.GetEnvironmentVariable("PORT")}");

void Record(string line)
{
    lock (ledger) File.AppendAllText("ledger", line + "\n");
}

async Task Handle(HttpContext context)
{
    var (request, response) = (context.Request, context.Response);
    var failure = new InvalidOperationException("the handler has failed");
    int Number(string name) => int.TryParse(request.Headers[name], out var value) ? value : 0;
    Task Answer(int status, string text)
    {
        (response.StatusCode, response.ContentLength) = (status, text.Length);
        return response.WriteAsync(text, Encoding.Latin1);
    }

    if (request.Path == "/health")
    {
        if (!File.Exists("draining")) return;
        Record("draining");
        response.StatusCode = 503;
        return;
    }
    var body = new MemoryStream();
    if (request.Path != "/refuse") await request.Body.CopyToAsync(body);
    var effect = request.Headers["X-Effect"].ToString();
    Record(effect);
    switch (request.Path.Value)
    {
        case "/orders":
            await Task.Delay(Number("X-Sleep"));
            await Answer(201, effect);
            break;
        case "/raise-before":
            throw failure;
        case "/raise-during":
            await response.WriteAsync("start");
            await Task.Delay(50);
            throw failure;
        case "/raise-after":
            await Answer(201, effect);
            await response.CompleteAsync();
            await Task.Delay(50);
            throw failure;
        case "/refuse":
            await Answer(401, "refused");
            break;
        case "/events":
            response.ContentType = "text/event-stream";
            response.Headers["X-Accel-Buffering"] = "no";
            for (var number = 0; number < Number("X-Events"); number++)
            {
                if (context.RequestAborted.IsCancellationRequested) break;
                await response.WriteAsync($"data: {number}\n\n");
                await Task.Delay(50);
            }
            Record(effect + ":ended");
            break;
        case "/trailers":
            await response.WriteAsync("hello");
            if (response.SupportsTrailers()) response.AppendTrailer("X-Checksum", "5");
            break;
        case "/respond":
            response.StatusCode = Number("X-Status");
            foreach (var line in request.Headers["X-Headers"].ToString().Split('|'))
            {
                var parts = line.Split(": ", 2);
                response.Headers.Append(parts[0], parts[1]);
            }
            if (body.Length > 0) await response.Body.WriteAsync(body.ToArray());
            break;
        default:
            var target = context.Features.GetRequiredFeature<IHttpRequestFeature>().RawTarget;
            var lines = string.Concat(request.Headers.Select(it => $"{it.Key}: {it.Value}\n"));
            var text = Encoding.Latin1.GetString(body.ToArray());
            await Answer(200, $"{request.Method} {target}\n{lines}\n{text}");
            break;
    }
}
