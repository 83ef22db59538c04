package oncegate.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;

/**
 * Makes a service's method one transaction step, whose result is recorded. The code that it reaches
 * calls providers through {@link oncegate.Attempt#current}.
 *
 * <p>The step begins inside method security, with the isolation level and timeout of the method's
 * {@code @Transactional}. It rolls back on every exception, including a checked one.
 */
@Documented
@Retention(RetentionPolicy.RUNTIME)
@Target(ElementType.METHOD)
public @interface JournalStep {
  /** The step's name in the journal. Keep it while requests are unfinished. */
  String value();

  /** The exceptions that become a recorded FinalException, so that other steps can follow. */
  Class<? extends Exception>[] finalOn() default {};
}
