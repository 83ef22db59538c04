/** Interceptors for NestJS on Express. Unlike middleware, they run after the guards. */

import type { NestInterceptor } from "@nestjs/common";
import type { RequestHandler } from "express";
import type { Journal } from "oncegate/journal";

/** Begins the attempt, so that any service can use `currentAttempt()`. */
export function beginAttempt<C>(journal: Journal<C>): NestInterceptor {
  return {
    async intercept(context, next) {
      await journal.begin(context.switchToHttp().getResponse());
      return next.handle();
    },
  };
}

/** Runs the idempotency middleware once the caller is known. It sends replays by itself. */
export function afterGuards(middleware: RequestHandler): NestInterceptor {
  return {
    async intercept(context, next) {
      const http = context.switchToHttp();
      const error = await new Promise((resolve) => {
        middleware(http.getRequest(), http.getResponse(), resolve);
      });
      if (error) throw error;
      return next.handle();
    },
  };
}
