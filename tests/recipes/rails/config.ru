# A Rails application with cookie sessions, CSRF protection and one validated form.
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

class ReservationsController < ActionController::Base
  prepend_view_path __dir__

  def new = render(template: "form")

  def show = render(html: helpers.tag.h1("Booked"))

  def create
    return render(template: "form", status: 422) if params[:seat].blank?

    Net::HTTP.get(URI(ENV.fetch("EFFECT_URL")))
    redirect_to "/done", status: 303
  end
end

Shop.routes.draw do
  root "reservations#new"
  post "/reservations", to: "reservations#create"
  get "/done", to: "reservations#show"
  get "/favicon.ico", to: proc { [204, {}, []] }
end

run Shop
