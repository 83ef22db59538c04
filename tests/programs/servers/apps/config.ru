# The application of README.md for Puma, with Rack.
require "rack"

FAILURE = "the handler has failed"
record = ->(line) { File.write("ledger", "#{line}\n", mode: "a") }
answer = ->(status, text) { [status, { "Content-Length" => text.bytesize.to_s }, [text]] }
files = Rack::ConditionalGet.new(Rack::Files.new(Dir.pwd, { "ETag" => '"1"' }))

handle = lambda do |env|
  path, effect = env.values_at("PATH_INFO", "HTTP_X_EFFECT")
  return files.call(env) if path == "/file.txt"

  if path == "/health"
    return answer.call(200, "") unless File.exist?("draining")

    record.call("draining")
    return answer.call(503, "")
  end
  body = env["rack.input"].read unless path == "/refuse"
  record.call(effect)
  case path
  when "/orders"
    sleep env["HTTP_X_SLEEP"].to_i / 1000.0
    answer.call(201, effect)
  when "/raise-before"
    raise FAILURE
  when "/raise-during"
    broken = Enumerator.new do |out|
      out << "start"
      sleep 0.05
      raise FAILURE
    end
    [200, {}, broken]
  when "/raise-after"
    status, headers, parts = answer.call(201, effect)
    failing = Rack::BodyProxy.new(parts) do
      sleep 0.05
      raise FAILURE
    end
    [status, headers, failing]
  when "/refuse"
    answer.call(401, "refused")
  when "/events"
    events = Enumerator.new do |out|
      env["HTTP_X_EVENTS"].to_i.times do |number|
        out << "data: #{number}\n\n"
        sleep 0.05
      end
    ensure
      record.call("#{effect}:ended")
    end
    [200, { "Content-Type" => "text/event-stream", "X-Accel-Buffering" => "no" }, events]
  when "/trailers"
    [200, {}, ["hello"].each]
  when "/respond"
    pairs = env["HTTP_X_HEADERS"].split("|").map { |line| line.split(": ", 2) }
    # Rack 2 separates the values of a repeated header with newlines.
    headers = pairs.group_by(&:first).transform_values { |same| same.map(&:last).join("\n") }
    [env["HTTP_X_STATUS"].to_i, headers, [body]]
  else
    lines = env.filter_map do |name, value|
      next if name == "HTTP_VERSION" || !name.start_with?("HTTP_", "CONTENT_")

      "#{name.delete_prefix("HTTP_").tr("_", "-")}: #{value}".b
    end
    answer.call(200, ["#{env["REQUEST_METHOD"]} #{env["REQUEST_URI"]}".b, *lines, "", body].join("\n"))
  end
end

run handle
