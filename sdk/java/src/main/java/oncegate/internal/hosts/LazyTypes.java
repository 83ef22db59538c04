package oncegate.internal.hosts;

import java.util.Set;
import java.util.stream.Stream;

/** The types with which reactive libraries describe work that runs when somebody subscribes. */
final class LazyTypes {
  /** Names, because these libraries are optional. */
  private static final Set<String> NAMES = Set.of(
      "org.reactivestreams.Publisher", // Reactor's Mono and Flux, and RxJava's Flowable.
      "io.reactivex.rxjava3.core.CompletableSource",
      "io.reactivex.rxjava3.core.MaybeSource",
      "io.reactivex.rxjava3.core.ObservableSource",
      "io.reactivex.rxjava3.core.SingleSource",
      "io.reactivex.rxjava3.parallel.ParallelFlowable",
      "io.reactivex.CompletableSource",
      "io.reactivex.MaybeSource",
      "io.reactivex.ObservableSource",
      "io.reactivex.SingleSource",
      "io.reactivex.parallel.ParallelFlowable",
      "rx.Completable",
      "rx.Observable",
      "rx.Single",
      "io.smallrye.mutiny.Uni",
      "kotlin.sequences.Sequence",
      "kotlinx.coroutines.flow.Flow");

  private LazyTypes() {}

  static boolean isLazy(Class<?> type) {
    return type != null && (NAMES.contains(type.getName())
        || isLazy(type.getSuperclass())
        || Stream.of(type.getInterfaces()).anyMatch(LazyTypes::isLazy));
  }
}
