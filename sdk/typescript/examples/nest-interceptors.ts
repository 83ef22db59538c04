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
    intercept(context, next) {
      const http = context.switchToHttp();
      return new Promise((resolve, reject) => {
        // Only code that starts inside this callback has the request's asynchronous context.
        middleware(http.getRequest(), http.getResponse(), (error: unknown) => {
          if (error) reject(error);
          else resolve(next.handle());
        });
      });
    },
  };
}
