package oncegate.spring;

import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.core.PriorityOrdered;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.util.ClassUtils;
import org.springframework.util.function.SingletonSupplier;

/**
 * Checks each transaction that a step's work asks for, by annotation, template or direct call.
 * Spring tells no listener of one that joins another, so this puts a proxy before the managers.
 */
final class ManagerSupervisor implements BeanPostProcessor, PriorityOrdered {
  private final Supplier<SpringTransactions> transactions;

  ManagerSupervisor(BeanFactory beans) {
    transactions = SingletonSupplier.of(() -> beans.getBean(SpringTransactions.class));
  }

  /** The managers of JDBC, JPA and Hibernate have this method, but no interface that names it. */
  static boolean covers(Object bean) {
    return bean instanceof PlatformTransactionManager
        && ClassUtils.hasMethod(AopProxyUtils.ultimateTargetClass(bean), "getDataSource");
  }

  @Override
  public int getOrder() {
    return LOWEST_PRECEDENCE;
  }

  @Override
  public Object postProcessAfterInitialization(Object bean, String name) {
    if (!covers(bean)) {
      return bean;
    }
    // The proxy has only the manager's interfaces, because getTransaction is final in its class.
    ProxyFactory factory = new ProxyFactory(bean);
    factory.addAdvice((MethodInterceptor) this::invoke);
    return factory.getProxy();
  }

  private Object invoke(MethodInvocation call) throws Throwable {
    if (call.getMethod().getName().equals("getTransaction")
        && call.getArguments()[0] instanceof TransactionDefinition settings
        && SpringTransactions.isInStep()) {
      return transactions.get().supervise(call, settings);
    }
    return call.proceed();
  }
}
