package hub;

import com.google.gson.Gson;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** The gateway's routes. After an IOException the outcome is unknown, so repeat the request. */
final class Gateway {
  record Delivery(String id, String kind, String document) {}

  private record Page(List<Delivery> messages) {}

  private final Gson gson = new Gson();
  private final String url;
  private final Path tokenFile;
  private final HttpClient client;

  /** Trusts only the given certificate. */
  Gateway(String url, Path tokenFile, Path certificateFile)
      throws IOException, GeneralSecurityException {
    var store = KeyStore.getInstance(KeyStore.getDefaultType());
    store.load(null);
    try (var file = Files.newInputStream(certificateFile)) {
      var certificate = CertificateFactory.getInstance("X.509").generateCertificate(file);
      store.setCertificateEntry("gateway", certificate);
    }
    var trust = TrustManagerFactory.getInstance("PKIX");
    trust.init(store);
    var tls = SSLContext.getInstance("TLSv1.3");
    tls.init(null, trust.getTrustManagers(), null);
    this.url = url;
    this.tokenFile = tokenFile;
    this.client = HttpClient.newBuilder().sslContext(tls).build();
  }

  /** Returns the response to one message, which is empty if the message needs none. */
  String send(String xml) throws IOException, InterruptedException {
    var request = HttpRequest.newBuilder().header("Content-Type", "application/xml");
    return call("", request.POST(BodyPublishers.ofString(xml)));
  }

  List<Delivery> fetch() throws IOException, InterruptedException {
    return gson.fromJson(call("/outbox?wait=20", HttpRequest.newBuilder()), Page.class).messages();
  }

  void acknowledge(List<Delivery> deliveries) throws IOException, InterruptedException {
    var body = gson.toJson(Map.of("ids", deliveries.stream().map(Delivery::id).toList()));
    var request = HttpRequest.newBuilder().header("Content-Type", "application/json");
    call("/outbox/ack", request.POST(BodyPublishers.ofString(body)));
  }

  private String call(String path, HttpRequest.Builder request)
      throws IOException, InterruptedException {
    request
        .uri(URI.create(url + "/v1/iso20022" + path))
        .header("Authorization", "Bearer " + Files.readString(tokenFile).strip())
        .timeout(Duration.ofSeconds(60));
    var response = client.send(request.build(), BodyHandlers.ofString());
    if (response.statusCode() != 200 && response.statusCode() != 422) { // 422 has an admi.002
      throw new IOException("HTTP " + response.statusCode() + ": " + response.body());
    }
    return response.body();
  }
}
