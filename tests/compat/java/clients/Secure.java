package clients;

import java.io.EOFException;
import java.io.IOException;
import java.net.Socket;
import java.net.SocketException;
import java.util.*;
import java.util.stream.Stream;
import javax.net.ssl.SSLException;
import javax.security.auth.callback.*;
import javax.security.sasl.SaslClient;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.Metric;
import org.apache.kafka.common.MetricName;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.resource.*;
import org.apache.kafka.common.security.scram.internals.ScramSaslClient;

/** The listeners, logins and ACLs of the secured broker. The runner's module {@code secured} sets it up. */
final class Secure {
    private Secure() {}

    static final String ADMIN = "admin";
    static final String SCRAM = "SCRAM-SHA-256";

    static String address(String listener) {
        return System.getenv("COMPAT_" + listener);
    }

    static String file(String name) {
        return System.getenv("COMPAT_CERTIFICATES") + "/" + name;
    }

    static String password(String user) {
        return user + "-password";
    }

    static String[] with(String[] settings, String... more) {
        return Stream.concat(Stream.of(settings), Stream.of(more)).toArray(String[]::new);
    }

    /** The settings of a client that logs in over TLS. */
    static String[] login(String mechanism, String user, String password) {
        String module = mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
        return new String[] {"bootstrap.servers=" + address("SASL_SSL"), "security.protocol=SASL_SSL", "ssl.truststore.type=PEM",
            "ssl.truststore.location=" + file("ca.pem"), "sasl.mechanism=" + mechanism,
            "sasl.jaas.config=org.apache.kafka.common.security.%s required username=\"%s\" password=\"%s\";".formatted(module, user, password)};
    }

    static String[] as(String user) {
        return login(SCRAM, user, password(user));
    }

    static String[] certificate(String name) {
        return new String[] {"bootstrap.servers=" + address("SSL"), "security.protocol=SSL", "ssl.keystore.type=PEM",
            "ssl.keystore.location=" + file(name + ".both")};
    }

    static UserScramCredentialUpsertion credential(String user, String mechanism, int iterations, String password) {
        return new UserScramCredentialUpsertion(user, new ScramCredentialInfo(ScramMechanism.fromMechanismName(mechanism), iterations), password);
    }

    static void createUsers(Run run, Collection<String> users) throws Exception {
        run.admin.alterUserScramCredentials(
            users.stream().<UserScramCredentialAlteration>map(user -> credential(user, SCRAM, 4096, password(user))).toList()).all().get();
    }

    /** Parses {@code PERMISSION OPERATION RESOURCE NAME [HOST [PRINCIPAL]]}. A name that ends with three dots is a prefix. */
    static AclBinding acl(String user, String text) {
        String[] words = text.trim().split(" ", 6);
        var pattern = new ResourcePattern(ResourceType.fromString(words[2]), words[3].replace("...", ""),
            words[3].endsWith("...") ? PatternType.PREFIXED : PatternType.LITERAL);
        return new AclBinding(pattern, new AccessControlEntry(words.length > 5 ? words[5] : "User:" + user, words.length > 4 ? words[4] : "*",
            AclOperation.fromString(words[1]), AclPermissionType.fromString(words[0])));
    }

    /** Creates the ACLs, which semicolons separate. */
    static void grant(Run run, String user, String acls) throws Exception {
        run.admin.createAcls(Stream.of(acls.split(";")).filter(text -> !text.isBlank()).map(text -> acl(user, text)).toList()).all().get();
    }

    static Socket socket(String address) throws IOException {
        return new Socket(address.split(":")[0], Integer.parseInt(address.split(":")[1]));
    }

    /** A connection without TLS on which the user has logged in. */
    static Connection connect(String user) throws Exception {
        Connection connection = new Connection(socket(address("SASL_PLAINTEXT")));
        logIn(connection, SCRAM, user);
        return connection;
    }

    /** Logs in with SCRAM, and returns the lifetime of the session. */
    static long logIn(Connection connection, String mechanism, String user) throws Exception {
        Connection.check(((SaslHandshakeResponseData) connection.call(new SaslHandshakeRequestData().setMechanism(mechanism), 1)).errorCode(), "");
        SaslClient client = new ScramSaslClient.ScramSaslClientFactory().createSaslClient(new String[] {mechanism}, null, "kafka", "", Map.of(), callbacks -> {
            for (Callback callback : callbacks) {
                if (callback instanceof NameCallback name) {
                    name.setName(user);
                } else if (callback instanceof PasswordCallback secret) {
                    secret.setPassword(password(user).toCharArray());
                }
            }
        });
        var response = new SaslAuthenticateResponseData();
        for (byte[] token; (token = client.evaluateChallenge(response.authBytes())) != null; ) {
            response = (SaslAuthenticateResponseData) connection.call(new SaslAuthenticateRequestData().setAuthBytes(token), 2);
            Connection.check(response.errorCode(), response.errorMessage());
        }
        return response.sessionLifetimeMs();
    }

    /** Sends a request of {@link Wire} as the super user, on a connection of its own. */
    static String askOnce(String request) throws Exception {
        try (Connection connection = connect(ADMIN)) {
            return Wire.ask(connection, request);
        } catch (EOFException e) {
            return "closed";
        }
    }

    /** Whether the broker answers on the connection, or has closed it. */
    static String state(Connection connection) throws IOException {
        try {
            connection.call(new MetadataRequestData(), 9);
            return "open";
        } catch (EOFException | SocketException | SSLException e) {
            return "closed";
        }
    }

    static double metric(Map<MetricName, ? extends Metric> metrics, String name) {
        return metrics.entrySet().stream().filter(entry -> entry.getKey().name().equals(name))
            .mapToDouble(entry -> (Double) entry.getValue().metricValue()).max().orElseThrow();
    }
}
