package clients;

import static clients.Secure.*;

import java.io.EOFException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.time.Duration;
import java.util.*;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.message.*;

/** Listeners, TLS, each SASL mechanism, client certificates and re-authentication (KIP-368). */
final class Logins {
    private static final List<String> MECHANISMS = List.of(SCRAM, "SCRAM-SHA-512", "PLAIN");
    private static final String[] WITHOUT_TLS = {"bootstrap.servers=" + address("SASL_PLAINTEXT"), "security.protocol=SASL_PLAINTEXT"};
    private static final String SHORT_SESSIONS = "bootstrap.servers=" + address("SHORT_SESSIONS");

    private final Run run;
    private int topics;

    Logins(Run run) {
        this.run = run;
    }

    void all() throws Exception {
        mechanisms();
        certificates();
        listeners();
        handshakes();
        sessions();
        tokens();
    }

    private List<String> exchange(String topic, String... settings) throws Exception {
        try (var producer = run.producer(settings)) {
            producer.send(new ProducerRecord<>(topic, "k", "v")).get();
        }
        return Run.show(run.read(topic, settings));
    }

    private String topic() throws Exception {
        return run.topic("t" + ++topics, 1);
    }

    private List<String> brokers(String... settings) throws Exception {
        Admin admin = run.newAdmin(settings);
        try {
            return Run.sorted(admin.describeCluster().nodes().get(), Logins::show);
        } finally {
            admin.close(Duration.ZERO);
        }
    }

    private static String show(Node node) {
        return node.host() + ":" + node.port();
    }

    private void mechanisms() {
        for (String version : List.of("TLSv1.2", "TLSv1.3")) {
            String[] only = {"ssl.protocol=" + version, "ssl.enabled.protocols=" + version};
            for (String mechanism : MECHANISMS) {
                run.step(mechanism + " " + version, () -> exchange(topic(), with(login(mechanism, ADMIN, password(ADMIN)), only)));
            }
            run.step("certificate " + version, () -> exchange(topic(), with(certificate("operator"), only)));
            run.refused("certificate of another CA " + version, () -> brokers(with(certificate("impostor"), only)));
            run.refused("no certificate " + version, () -> brokers(with(only, "bootstrap.servers=" + address("SSL"), "security.protocol=SSL")));
        }
        for (String mechanism : MECHANISMS) {
            run.refused(mechanism + " wrong password", () -> brokers(login(mechanism, ADMIN, "wrong")));
            run.refused(mechanism + " unknown user", () -> brokers(login(mechanism, "nobody", "wrong")));
        }
        run.step("SCRAM without TLS", () -> exchange(topic(), WITHOUT_TLS));
        run.refused("PLAIN without TLS", () -> brokers(with(login("PLAIN", ADMIN, password(ADMIN)), WITHOUT_TLS)));
    }

    /** No mapping rule matches the guest, so its principal is its subject as RFC 2253 writes it. */
    private void certificates() throws Exception {
        String topic = topic();
        run.refused("certificate without rights", () -> exchange(topic, certificate("guest")));
        grant(run, "CN=guest,OU=Visitors,O=Other\\, Inc.", "allow all topic " + topic);
        run.settle();
        run.step("certificate with rights", () -> exchange(topic, certificate("guest")));
    }

    private void listeners() {
        new TreeMap<>(Map.of("PLAINTEXT", new String[] {"bootstrap.servers=" + run.bootstrap, "security.protocol=PLAINTEXT"},
            "SASL_PLAINTEXT", WITHOUT_TLS, "SASL_SSL", as(ADMIN), "SSL", certificate("operator"),
            "SHORT_SESSIONS", new String[] {SHORT_SESSIONS})).forEach((listener, settings) -> run.step("addresses of " + listener, () -> {
                String own = Run.settings(settings).get("bootstrap.servers");
                return Run.poll(() -> brokers(settings).toString().replace(own, "its own"), "[its own]"::equals);
            }));
        run.step("addresses in Metadata and FindCoordinator", () -> {
            try (Connection c = connect(ADMIN)) {
                var broker = ((MetadataResponseData) c.call(new MetadataRequestData(), 9)).brokers().iterator().next();
                var coordinator = Run.poll(() -> (FindCoordinatorResponseData) c.call(new FindCoordinatorRequestData().setKey("g"), 3), r -> r.errorCode() == 0);
                return (broker.host() + ":" + broker.port() + ", " + coordinator.host() + ":" + coordinator.port()).replace(address("SASL_PLAINTEXT"), "its own");
            }
        });
    }

    private interface Talk {
        Object on(Connection connection) throws Exception;
    }

    /** Reports what happens on a new TLS connection, and whether that is open afterwards. */
    private void talk(String step, String listener, Talk talk) {
        run.step(step, () -> {
            KeyStore trusted = KeyStore.getInstance("PKCS12");
            trusted.load(null, null);
            try (var input = Files.newInputStream(Path.of(file("ca.pem")))) {
                trusted.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(input));
            }
            TrustManagerFactory trust = TrustManagerFactory.getInstance("PKIX");
            trust.init(trusted);
            SSLContext tls = SSLContext.getInstance("TLS");
            tls.init(null, trust.getTrustManagers(), null);
            var plain = socket(address(listener));
            try (Connection connection = new Connection(tls.getSocketFactory().createSocket(plain, null, plain.getPort(), true))) {
                Object result;
                try {
                    result = talk.on(connection);
                } catch (Run.Refusal refusal) {
                    result = refusal.value;
                } catch (EOFException e) {
                    result = "no answer";
                }
                return result + ", " + state(connection);
            }
        });
    }

    private static Object plain(Connection c, String token) throws Exception {
        Wire.ask(c, "SaslHandshake {mechanism:'PLAIN'}");
        return Wire.ask(c, "SaslAuthenticate {authBytes:'" + Base64.getEncoder().encodeToString(token.getBytes(StandardCharsets.UTF_8)) + "'}");
    }

    private void handshakes() {
        talk("a request before the login", "SASL_SSL", c -> Wire.ask(c, "ApiVersions v2 {}").startsWith("{NONE"));
        talk("an unknown mechanism", "SASL_SSL", c -> {
            var response = (SaslHandshakeResponseData) c.call(new SaslHandshakeRequestData().setMechanism("GSSAPI"), 1);
            return response.errorCode() + " " + Run.sorted(response.mechanisms());
        });
        talk("PLAIN with its own authorization id", "SASL_SSL", c -> plain(c, "admin\0admin\0" + password(ADMIN)));
        talk("PLAIN with another authorization id", "SASL_SSL", c -> plain(c, "operator\0admin\0" + password(ADMIN)));
        talk("PLAIN without a password", "SASL_SSL", c -> plain(c, "\0admin"));
        talk("a session without a lifetime", "SASL_SSL", c -> logIn(c, SCRAM, ADMIN));
    }

    /** The settings of a client that gets its tokens from the runner's provider (KIP-768). */
    private static String[] token(String user, String scope) {
        String classes = "org.apache.kafka.common.security.oauthbearer.";
        return new String[] {"bootstrap.servers=" + address("TOKENS"), "security.protocol=SASL_PLAINTEXT", "sasl.mechanism=OAUTHBEARER",
            "sasl.oauthbearer.token.endpoint.url=" + address("PROVIDER"), "sasl.login.callback.handler.class=" + classes + "OAuthBearerLoginCallbackHandler",
            "sasl.login.refresh.window.factor=0.5",
            "sasl.jaas.config=%sOAuthBearerLoginModule required clientId=\"%s\" clientSecret=\"secret\" scope=\"%s\";".formatted(classes, user, scope)};
    }

    private void tokens() throws Exception {
        System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", address("PROVIDER"));
        run.step("PLAIN where clear text is allowed", () -> exchange(topic(),
            with(login("PLAIN", ADMIN, password(ADMIN)), "bootstrap.servers=" + address("TOKENS"), "security.protocol=SASL_PLAINTEXT")));
        for (String scope : List.of("RS256", "ES256")) {
            run.step("token " + scope, () -> exchange(topic(), token(ADMIN, scope)));
        }
        for (String scope : List.of("foreign", "expired", "early", "other-issuer", "other-audience")) {
            run.refused("token " + scope, () -> brokers(token(ADMIN, scope)));
        }
        String topic = topic();
        String user = run.name("bearer");
        run.refused("token without rights", () -> exchange(topic, token(user, "RS256")));
        grant(run, user, "allow all topic " + topic);
        run.settle();
        run.step("token with rights", () -> exchange(topic, token(user, "RS256")));
        run.step("across tokens", () -> {
            try (var producer = run.producer(token(user, "short"))) {
                Run.await("it has logged in again twice", () -> {
                    producer.send(new ProducerRecord<>(topic, "v")).get();
                    return metric(producer.metrics(), "successful-reauthentication-total") >= 2;
                });
                return "failures: " + metric(producer.metrics(), "failed-reauthentication-total");
            }
        });
    }

    private void sessions() throws Exception {
        String other = run.name("other");
        createUsers(run, List.of(other));
        run.settle();
        talk("a session expires", "SHORT_SESSIONS", c -> {
            long lifetime = logIn(c, SCRAM, ADMIN);
            Run.poll(() -> state(c), "closed"::equals);
            return lifetime;
        });
        talk("logging in again as another user", "SHORT_SESSIONS", c -> logIn(c, SCRAM, ADMIN) + logIn(c, SCRAM, other));
        talk("logging in again with another mechanism", "SHORT_SESSIONS", c -> logIn(c, SCRAM, ADMIN) + logIn(c, "SCRAM-SHA-512", ADMIN));
        for (String mechanism : List.of(SCRAM, "PLAIN")) {
            run.step(mechanism + " across sessions", () -> {
                String topic = topic();
                String[] settings = with(login(mechanism, ADMIN, password(ADMIN)), SHORT_SESSIONS);
                try (var producer = run.producer(settings); var consumer = run.consumer(with(settings, "group.id=" + topic))) {
                    consumer.subscribe(List.of(topic));
                    int[] unread = {0};
                    Run.await("both have logged in again twice", () -> {
                        producer.send(new ProducerRecord<>(topic, "v")).get();
                        unread[0] += 1 - consumer.poll(Run.POLL).count();
                        String logins = "successful-reauthentication-total";
                        return metric(producer.metrics(), logins) >= 2 && metric(consumer.metrics(), logins) >= 2;
                    });
                    Run.await("all records have arrived", () -> (unread[0] -= consumer.poll(Run.POLL).count()) == 0);
                    String failures = "failed-reauthentication-total";
                    return "failures: " + (metric(producer.metrics(), failures) + metric(consumer.metrics(), failures));
                }
            });
        }
    }
}
