// Makes the calls of the tests with grpc-java. ../drivers.py describes the input and the output.
// The class path selects the transport: Netty or OkHttp.

import com.google.gson.Gson;
import com.google.gson.reflect.TypeToken;
import io.grpc.CallOptions;
import io.grpc.ChannelCredentials;
import io.grpc.ClientCall;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.MethodDescriptor.MethodType;
import io.grpc.Status;
import io.grpc.TlsChannelCredentials;
import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;

public final class Main {
  private static final Gson JSON = new Gson();
  private static final PrintStream OUTPUT = new PrintStream(System.out, true, StandardCharsets.UTF_8);
  private static final Map<String, MethodType> KINDS =
      Map.of(
          "unary", MethodType.UNARY,
          "server", MethodType.SERVER_STREAMING,
          "bidirectional", MethodType.BIDI_STREAMING);

  private static final class Command {
    String action, address, certificates, method, kind, message, serverName, serviceConfig;
    int call, timeout;
    Map<String, String> metadata;
    boolean gzip;
  }

  /** Converts between the base64 of the tests and the bytes of a message. */
  private static final class Encoded implements MethodDescriptor.Marshaller<String> {
    @Override
    public InputStream stream(String message) {
      return new ByteArrayInputStream(Base64.getDecoder().decode(message));
    }

    @Override
    public String parse(InputStream stream) {
      try {
        return Base64.getEncoder().encodeToString(stream.readAllBytes());
      } catch (IOException error) {
        throw new UncheckedIOException(error);
      }
    }
  }

  private static final class Reporter extends ClientCall.Listener<String> {
    private final int call;
    private final List<String> cluster = new ArrayList<>();

    Reporter(int call) {
      this.call = call;
    }

    @Override
    public void onHeaders(Metadata headers) {
      if (headers.containsKey(key("kvraft-cluster"))) {
        headers.getAll(key("kvraft-cluster")).forEach(cluster::add);
      }
    }

    @Override
    public void onMessage(String message) {
      OUTPUT.println(JSON.toJson(Map.of("call", call, "message", message)));
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      Map<String, Object> end =
          new HashMap<>(Map.of("call", call, "code", status.getCode().value(), "cluster", cluster));
      end.put("text", status.getDescription());
      byte[] details =
          trailers.get(Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER));
      if (details != null) {
        end.put("details", Base64.getEncoder().encodeToString(details));
      }
      OUTPUT.println(JSON.toJson(end));
    }
  }

  private static Metadata.Key<String> key(String name) {
    return Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER);
  }

  private static ManagedChannel connect(Command command) throws IOException {
    String folder = command.certificates;
    ChannelCredentials security =
        folder == null
            ? InsecureChannelCredentials.create()
            : TlsChannelCredentials.newBuilder()
                .trustManager(new File(folder, "ca.pem"))
                .keyManager(new File(folder, "client.pem"), new File(folder, "client.key"))
                .build();
    var builder = Grpc.newChannelBuilder(command.address, security);
    if (command.serverName != null) {
      builder.overrideAuthority(command.serverName);
      builder.defaultServiceConfig(JSON.fromJson(command.serviceConfig, new TypeToken<Map<String, ?>>() {}));
    }
    return builder
        .keepAliveTime(10, TimeUnit.SECONDS) // grpc-java allows no shorter interval
        .keepAliveWithoutCalls(true)
        .build();
  }

  private static ClientCall<String, String> start(ManagedChannel channel, Command command) {
    MethodDescriptor<String, String> method =
        MethodDescriptor.newBuilder(new Encoded(), new Encoded())
            .setFullMethodName(command.method.substring(1))
            .setType(KINDS.get(command.kind))
            .build();
    CallOptions options =
        CallOptions.DEFAULT
            .withWaitForReady()
            .withDeadlineAfter(command.timeout, TimeUnit.MILLISECONDS)
            .withCompression(command.gzip ? "gzip" : null);
    Metadata metadata = new Metadata();
    command.metadata.forEach((name, value) -> metadata.put(key(name), value));
    ClientCall<String, String> call = channel.newCall(method, options);
    call.start(new Reporter(command.call), metadata);
    call.request(Integer.MAX_VALUE);
    call.sendMessage(command.message);
    if (method.getType().clientSendsOneMessage()) {
      call.halfClose();
    }
    return call;
  }

  public static void main(String[] arguments) throws IOException {
    Map<String, ManagedChannel> channels = new HashMap<>();
    Map<Integer, ClientCall<String, String>> calls = new HashMap<>();
    BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      Command command = JSON.fromJson(line, Command.class);
      switch (command.action) {
        case "start" -> {
          if (!channels.containsKey(command.address)) {
            channels.put(command.address, connect(command));
          }
          calls.put(command.call, start(channels.get(command.address), command));
        }
        case "send" -> calls.get(command.call).sendMessage(command.message);
        case "close" -> calls.get(command.call).halfClose();
        default -> calls.get(command.call).cancel("cancelled by the test", null);
      }
    }
    System.exit(0);
  }
}
