package com.stripe.model;

/** A stand-in for Stripe's class, with a getter that leads to the API key. */
public class StripeObject {
  private final String json;

  public StripeObject(String json) {
    this.json = json;
  }

  public String getRequestOptions() {
    return "sk_1";
  }

  public String toJson() {
    return json;
  }
}
