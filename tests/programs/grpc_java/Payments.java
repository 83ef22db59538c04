package shop;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Server;
import io.grpc.ServerServiceDefinition;
import io.grpc.Status;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.ServerCalls;
import io.grpc.stub.StreamObserver;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.LockSupport;

/**
 * Prints a line for each charge. A request has an order's name, and the steps after its charge.
 *
 * <p>usage: Payments PORT [SETTING...]
 */
public final class Payments {
  private static volatile Server server;

  private Payments() {}

  public static void main(String[] arguments) throws IOException {
    var address = new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0]));
    var builder = NettyServerBuilder.forAddress(address);
    for (int i = 1; i < arguments.length; i++) {
      switch (arguments[i]) {
        case "age" -> builder.maxConnectionAge(1, SECONDS);
        case "grace" -> builder.maxConnectionAgeGrace(0, SECONDS);
        case "one-call" -> builder.maxConcurrentCallsPerConnection(1);
        default -> throw new IllegalArgumentException(arguments[i]);
      }
    }
    var method = MethodDescriptor.newBuilder(new Text(), new Text())
        .setType(MethodDescriptor.MethodType.UNARY)
        .setFullMethodName("shop.Payments/Charge");
    var service = ServerServiceDefinition.builder("shop.Payments")
        .addMethod(method.build(), ServerCalls.asyncUnaryCall(Payments::charge));
    server = builder.addService(service.build()).build();
    server.start();
    // Handlers outlive `shutdownNow`, so the process does too.
    new CompletableFuture<Void>().join();
  }

  private static void charge(String request, StreamObserver<String> response) {
    String[] words = request.split(" ");
    System.out.println("charged " + words[0]);
    String receipt = "receipt " + System.nanoTime();
    for (int i = 1; i < words.length; i++) {
      switch (words[i]) {
        case "pause" -> LockSupport.parkNanos(50_000_000);
        case "sleep" -> LockSupport.parkNanos(SECONDS.toNanos(2));
        case "shutdown" -> server.shutdown();
        case "shutdown-now" -> server.shutdownNow();
        case "throw" -> throw Status.UNAVAILABLE.asRuntimeException();
        case "large-response" -> receipt = "x".repeat(5 << 20);
        case "large-metadata" -> {
          var trailers = new Metadata();
          trailers.put(Metadata.Key.of("x", Metadata.ASCII_STRING_MARSHALLER), "x".repeat(1 << 20));
          response.onError(Status.ABORTED.asException(trailers));
          return;
        }
        case "pass-on" -> {
          response.onError(Status.UNAVAILABLE.withDescription("no healthy upstream").asException());
          return;
        }
        default -> throw new IllegalArgumentException(words[i]);
      }
    }
    response.onNext(receipt);
    response.onCompleted();
  }

  private static final class Text implements MethodDescriptor.Marshaller<String> {
    @Override
    public InputStream stream(String text) {
      return new ByteArrayInputStream(text.getBytes(UTF_8));
    }

    @Override
    public String parse(InputStream stream) {
      try {
        return new String(stream.readAllBytes(), UTF_8);
      } catch (IOException error) {
        throw new UncheckedIOException(error);
      }
    }
  }
}
