package com.stripe.net;

import com.stripe.model.StripeObject;

/** A stand-in for Stripe's class, and for its parser. */
public class ApiResource {
  public static final ApiResource GSON = new ApiResource();

  public <T> T fromJson(String json, Class<T> type) {
    return type.cast(new StripeObject(json));
  }
}
