package oncegate.spring;

import java.lang.reflect.Modifier;
import java.util.stream.Stream;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.cglib.proxy.Enhancer;
import org.springframework.cglib.proxy.Factory;
import org.springframework.cglib.proxy.MethodInterceptor;
import org.springframework.core.PriorityOrdered;
import org.springframework.objenesis.SpringObjenesis;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;
import org.springframework.util.function.SingletonSupplier;

/**
 * Replaces each transaction manager with a copy whose subclass has the {@link ManagerHooks}. A
 * proxy would not do: one of the interfaces cannot be injected by the manager's class, and one of
 * the class cannot delegate its final methods.
 */
final class ManagerSupervisor implements BeanPostProcessor, PriorityOrdered {
  private final ManagerHooks hooks;

  ManagerSupervisor(BeanFactory beans) {
    hooks = new ManagerHooks(SingletonSupplier.of(() -> beans.getBean(SpringTransactions.class)));
  }

  static boolean supervises(Object manager) {
    Object target = AopProxyUtils.getSingletonTarget(manager);
    if (target != null) {
      return supervises(target);
    }
    return manager instanceof Factory copy && copy.getCallback(0) instanceof ManagerHooks;
  }

  @Override
  public int getOrder() {
    return LOWEST_PRECEDENCE;
  }

  @Override
  public Object postProcessAfterInitialization(Object bean, String name) {
    if (!canSupervise(bean)) {
      return bean;
    }
    Enhancer enhancer = new Enhancer();
    enhancer.setSuperclass(bean.getClass());
    enhancer.setCallbackType(MethodInterceptor.class);
    Class<?> subclass = enhancer.createClass();

    Factory copy = (Factory) new SpringObjenesis().newInstance(subclass);
    ReflectionUtils.doWithFields(bean.getClass(), field -> {
      ReflectionUtils.makeAccessible(field);
      field.set(copy, field.get(bean));
    }, field -> !Modifier.isStatic(field.getModifiers()));
    copy.setCallback(0, hooks);
    return copy;
  }

  private static boolean canSupervise(Object bean) {
    Class<?> type = bean.getClass();
    return bean instanceof AbstractPlatformTransactionManager
        && !(bean instanceof Factory)
        && !Modifier.isFinal(type.getModifiers())
        // The managers of JDBC, JPA and Hibernate have this method, but no interface that names it.
        && ClassUtils.hasMethod(type, "getDataSource")
        && hasHooks(type);
  }

  /** If a later Spring drops a method, the application must not run without that check. */
  private static boolean hasHooks(Class<?> type) {
    return Stream.of(ReflectionUtils.getUniqueDeclaredMethods(type))
        .filter(method -> (method.getModifiers() & (Modifier.PRIVATE | Modifier.FINAL)) == 0)
        .map(method -> method.getName())
        .toList()
        .containsAll(ManagerHooks.METHODS);
  }
}
