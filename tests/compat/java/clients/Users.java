package clients;

import static clients.Secure.*;

import java.time.Duration;
import java.util.*;
import org.apache.kafka.clients.admin.*;

/** SCRAM credentials, through the admin client. */
final class Users {
    private static final String SHA_512 = "SCRAM-SHA-512";

    private final Run run;
    private final String user;

    Users(Run run) {
        this.run = run;
        user = run.name("a");
    }

    private Object alter(UserScramCredentialAlteration... changes) throws Exception {
        run.admin.alterUserScramCredentials(List.of(changes)).all().get();
        run.settle();
        return null;
    }

    private static UserScramCredentialDeletion deletion(String user, String mechanism) {
        return new UserScramCredentialDeletion(user, ScramMechanism.fromMechanismName(mechanism));
    }

    private Object describe(String name) throws Exception {
        return Run.sorted(run.admin.describeUserScramCredentials(List.of(name)).description(name).get().credentialInfos());
    }

    private Object logsIn(String mechanism, String name, String password) throws Exception {
        Admin admin = run.newAdmin(login(mechanism, name, password));
        try {
            return admin.describeCluster().nodes().get().size();
        } finally {
            admin.close(Duration.ZERO);
        }
    }

    void all() throws Exception {
        run.step("create", () -> alter(credential(user, SCRAM, 4096, password(user))));
        run.step("log in", () -> logsIn(SCRAM, user, password(user)));
        run.refused("log in with a mechanism that the user lacks", () -> logsIn(SHA_512, user, password(user)));
        run.refused("log in with PLAIN", () -> logsIn("PLAIN", user, password(user)));
        run.step("add a mechanism", () -> alter(credential(user, SHA_512, 16_384, "second")));
        run.step("log in with the new mechanism", () -> logsIn(SHA_512, user, "second"));
        run.step("describe", () -> describe(user));
        run.step("list", () -> run.admin.describeUserScramCredentials().users().get().containsAll(List.of(user, ADMIN)));
        String odd = run.name("é,=x");
        run.step("a name that SCRAM must escape", () -> {
            alter(credential(run.name("b,=x"), SCRAM, 4096, "pässword"));
            return logsIn(SCRAM, run.name("b,=x"), "pässword");
        });
        run.step("a name beyond ASCII", () -> {
            alter(credential(odd, SCRAM, 4096, "x"));
            return describe(odd);
        });
        invalid();
        try (Connection connection = connect(user)) {
            run.step("change the password", () -> alter(credential(user, SCRAM, 4096, "new")));
            run.refused("log in with the old password", () -> logsIn(SCRAM, user, password(user)));
            run.step("log in with the new password", () -> logsIn(SCRAM, user, "new"));
            run.step("a connection after the change", () -> state(connection));
            run.step("delete a mechanism", () -> alter(deletion(user, SHA_512)));
            run.step("describe the rest", () -> describe(user));
            run.step("delete", () -> alter(deletion(user, SCRAM)));
            run.refused("log in after the deletion", () -> logsIn(SCRAM, user, "new"));
            run.step("a connection after the deletion", () -> state(connection));
        }
        run.refused("describe an unknown user", () -> describe(user));
    }

    private void invalid() {
        String name = run.name("invalid");
        run.refused("too few iterations", () -> alter(credential(name, SCRAM, 4095, "x")));
        run.refused("too many iterations", () -> alter(credential(name, SCRAM, 16_385, "x")));
        run.refused("an empty name", () -> alter(credential("", SCRAM, 4096, "x")));
        run.refused("one user twice", () -> alter(credential(name, SCRAM, 4096, "x"), credential(name, SHA_512, 4096, "x")));
        run.refused("a change and a deletion", () -> alter(credential(user, SCRAM, 4096, "x"), deletion(user, SHA_512)));
        run.refused("delete an unknown user", () -> alter(deletion(name, SCRAM)));
        run.step("an unknown mechanism", () -> askOnce("AlterUserScramCredentials {deletions:[{name:'" + user + "', mechanism:9}]}"));
        run.step("describe one user twice", () -> askOnce("DescribeUserScramCredentials {users:[{name:'admin'},{name:'admin'}]}"));
    }
}
