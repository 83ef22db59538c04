package oncegate.spring;

import com.fasterxml.jackson.core.type.TypeReference;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.Type;
import java.lang.reflect.UndeclaredThrowableException;
import java.util.Objects;
import java.util.function.Supplier;
import oncegate.Attempt;
import oncegate.Journal;
import oncegate.JournalException;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.framework.autoproxy.AutoProxyUtils;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.StaticMethodMatcherPointcutAdvisor;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.annotation.BeanFactoryAnnotationUtils;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.core.GenericTypeResolver;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionManager;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.interceptor.TransactionAttribute;
import org.springframework.transaction.interceptor.TransactionAttributeSource;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import org.springframework.util.StringUtils;
import org.springframework.util.function.SingletonSupplier;

/** Runs annotated methods as steps. */
@SuppressWarnings("serial")
final class StepAdvisor extends StaticMethodMatcherPointcutAdvisor
    implements SmartInitializingSingleton {
  private final TransactionAttributeSource attributes =
      new AnnotationTransactionAttributeSource(false);
  private final ConfigurableListableBeanFactory beans;
  // Advisors are made first. A bean that they needed at once would miss its own post-processing.
  private final Supplier<Journal> journal;
  private final Supplier<SpringTransactions> transactions;

  StepAdvisor(ConfigurableListableBeanFactory beans) {
    this.beans = beans;
    journal = SingletonSupplier.of(() -> beans.getBean(Journal.class));
    transactions = SingletonSupplier.of(() -> beans.getBean(SpringTransactions.class));
    setAdvice((MethodInterceptor) this::invoke);
    // This is inside method security, which a replay must pass too, and outside @Transactional.
    setOrder(LOWEST_PRECEDENCE - 1);
  }

  @Override
  public boolean matches(Method method, Class<?> type) {
    return annotation(method, type) != null;
  }

  @Override
  public void afterSingletonsInstantiated() {
    for (String name : beans.getBeanDefinitionNames()) {
      Class<?> target = AutoProxyUtils.determineTargetClass(beans, name);
      if (target != null && !target.getName().startsWith("org.springframework.")) {
        Class<?> type = ClassUtils.getUserClass(target);
        ReflectionUtils.doWithMethods(type, method -> check(method, type),
            method -> !method.isBridge() && annotation(method, type) != null);
      }
    }
  }

  private void check(Method method, Class<?> type) {
    String subject = "@JournalStep on " + method + ": ";
    if ((method.getModifiers() & (Modifier.PRIVATE | Modifier.STATIC | Modifier.FINAL)) != 0) {
      throw new IllegalStateException(subject + "it must not be private, static or final");
    }
    TransactionDefinition settings = settings(method, type);
    if (settings.isReadOnly() || !SpringTransactions.joins(settings) || hasOtherManager(settings)) {
      throw new IllegalStateException(subject + "its @Transactional must be able to write, use the"
          + " primary transaction manager, and join an existing transaction");
    }
    try {
      journal.get().checkResultType(resultType(method, type));
    } catch (JournalException error) {
      throw new IllegalStateException(subject + error.getMessage(), error);
    }
  }

  private boolean hasOtherManager(TransactionDefinition settings) {
    return settings instanceof TransactionAttribute attribute
        && StringUtils.hasText(attribute.getQualifier())
        && transactions.get().manager() != BeanFactoryAnnotationUtils.qualifiedBeanOfType(
            beans, TransactionManager.class, attribute.getQualifier());
  }

  private Object invoke(MethodInvocation call) throws Throwable {
    // Like a transaction, a step joins the one around it.
    if (SpringTransactions.isInStep()) {
      return call.proceed();
    }

    Class<?> type = AopUtils.getTargetClass(call.getThis());
    JournalStep step = annotation(call.getMethod(), type);
    TransactionDefinition settings = settings(call.getMethod(), type);
    TypeReference<Object> result = new TypeReference<>() {
      @Override
      public Type getType() {
        return resultType(call.getMethod(), type);
      }
    };
    return transactions.get().withSettings(
        settings, () -> begin(step).transaction(step.value(), result, connection -> proceed(call)));
  }

  private Attempt begin(JournalStep step) {
    Attempt attempt = journal.get().begin().withCalls();
    for (Class<? extends Exception> type : step.finalOn()) {
      attempt = attempt.finalOn(type);
    }
    return attempt;
  }

  private static Object proceed(MethodInvocation call) throws Exception {
    if (!SpringTransactions.isInStep()) {
      throw new IllegalStateException(
          "@JournalStep needs a Journal whose transactions are the starter's TransactionAdapter");
    }
    try {
      return call.proceed();
    } catch (Exception | Error error) {
      throw error;
    } catch (Throwable other) {
      throw new UndeclaredThrowableException(other);
    }
  }

  private TransactionDefinition settings(Method method, Class<?> type) {
    return Objects.requireNonNullElse(
        attributes.getTransactionAttribute(method, type), TransactionDefinition.withDefaults());
  }

  private static JournalStep annotation(Method method, Class<?> type) {
    return AnnotatedElementUtils.findMergedAnnotation(
        AopUtils.getMostSpecificMethod(method, type), JournalStep.class);
  }

  private static Type resultType(Method method, Class<?> type) {
    Type declared = AopUtils.getMostSpecificMethod(method, type).getGenericReturnType();
    return GenericTypeResolver.resolveType(declared, type);
  }
}
