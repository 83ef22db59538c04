# A Rails application with cookie sessions, CSRF protection and one validated form. At /turbo,
# Turbo sends that form, and a Turbo Stream answers it.
require "logger"
require "net/http"
require "action_controller/railtie"

class Shop < Rails::Application
  config.load_defaults 6.1
  config.root = __dir__
  config.eager_load = false
  config.logger = Logger.new($stderr)
  config.log_level = :warn
  config.secret_key_base = "test"
end
Shop.initialize!
# The gem turbo-rails does this, but Debian lacks it.
Mime::Type.register "text/vnd.turbo-stream.html", :turbo_stream

class ReservationsController < ActionController::Base
  prepend_view_path __dir__

  def new = render(template: "form")

  def show = render(html: helpers.tag.h1("Booked"))

  def turbo = render(template: "turbo")

  def create
    return refuse if params[:seat].blank?

    Net::HTTP.get(URI(ENV.fetch("EFFECT_URL")))
    return head(502) if params[:seat] == "crash"

    request.format.turbo_stream? ? append("Seat #{params[:seat]}") : redirect_to("/done", status: 303)
  end

  private

  def refuse
    request.format.turbo_stream? ? append("No seat", status: 422) : render(template: "form", status: 422)
  end

  def append(text, status: 200)
    item = helpers.tag.template(helpers.tag.li(text))
    stream = helpers.tag.turbo_stream(item, action: "append", target: "entries")
    render body: stream, content_type: Mime[:turbo_stream].to_s, status: status
  end
end

Shop.routes.draw do
  root "reservations#new"
  post "/reservations", to: "reservations#create"
  get "/turbo", to: "reservations#turbo"
  get "/done", to: "reservations#show"
  get "/favicon.ico", to: proc { [204, {}, []] }
end

run Shop
