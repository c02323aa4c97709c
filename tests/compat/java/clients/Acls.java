package clients;

import static clients.Run.sorted;

import java.util.*;
import org.apache.kafka.common.acl.*;
import org.apache.kafka.common.resource.*;

/** Creating, finding and deleting ACLs. */
final class Acls {
    private final Run run;
    private final String user;

    Acls(Run run) {
        this.run = run;
        user = run.name("user");
    }

    void all() throws Exception {
        String acls = """
            allow read topic $orders; allow write topic $orders 127.0.0.1; deny all topic $orders 192.0.2.7; allow read topic $or...;
            allow describe topic *; allow read topic $orders-eu...; allow read group $orders; allow alter cluster kafka-cluster;
            allow write transactional_id $orders; allow describe delegation_token $orders; allow create_tokens user User:$orders;
            allow read topic $orders * User:*; allow read topic $orders; deny all topic $locked * User:admin""".replace("$", run.name(""));
        run.step("create", () -> {
            Secure.grant(run, user, acls);
            Secure.grant(run, user, acls);
            run.settle();
            return null;
        });
        run.step("a denial does not bind a super user", () -> Run.show(run.read(run.topic("locked", 1))));
        filters();
        deleting();
        unusual();
    }

    /** Parses {@code RESOURCE NAME PATTERN PRINCIPAL HOST OPERATION PERMISSION}, where a dash matches every value. */
    private AclBindingFilter filter(String text) {
        String[] w = Arrays.stream(text.replace("$", run.name("")).split(" ")).map(word -> word.equals("-") ? null : word).toArray(String[]::new);
        return new AclBindingFilter(new ResourcePatternFilter(ResourceType.fromString(w[0]), w[1], PatternType.fromString(w[2].toUpperCase(Locale.ROOT))),
            new AccessControlEntryFilter(w[3], w[4], AclOperation.fromString(w[5]), AclPermissionType.fromString(w[6])));
    }

    /** Leaves out the ACLs of other scenarios. */
    private List<String> show(Collection<AclBinding> acls) {
        return sorted(acls.stream().filter(acl -> acl.toString().contains(run.name(""))).toList(), acl -> List.of(acl.entry().permissionType(),
            acl.entry().operation(), acl.pattern().resourceType(), acl.pattern().name(), acl.pattern().patternType(), acl.entry().host(),
            acl.entry().principal()).toString().replace(run.name(""), "$"));
    }

    private void filters() {
        for (String text : List.of("any - any - - any any", "topic $orders literal - - any any", "topic $orders any - - any any",
            "topic $orders match - - any any", "topic $or prefixed - - any any", "topic $or any - - any any", "topic * literal - - any any",
            "topic * match - - any any", "topic - match - - any any", "topic - prefixed - - any any", "any $orders match - - any any",
            "any - any User:$user - read any", "any - any User:* - any any", "any - any - * any any", "any - any - 127.0.0.1 any any",
            "any - any - - all any", "any - any - - describe any", "any - any - - any deny", "cluster - any - - any any",
            "group $absent literal - - any any", "any - any nonsense - any any")) {
            run.step("describe " + text.replace("*", "star"), () -> show(run.admin.describeAcls(filter(text)).values().get()));
        }
    }

    private void deleting() throws Exception {
        run.step("delete with filters that overlap", () -> {
            var filters = List.of(filter("topic $orders literal User:$user - any allow"), filter("any $orders literal - - read any"),
                filter("topic $absent literal - - any any"));
            var results = run.admin.deleteAcls(filters).values();
            List<Object> deleted = new ArrayList<>();
            for (AclBindingFilter filter : filters) {
                deleted.add(show(results.get(filter).get().values().stream().map(result -> result.binding()).toList()));
            }
            return deleted;
        });
        run.step("delete what matches", () -> show(run.admin.deleteAcls(List.of(filter("topic $orders match User:$user - any any"))).all().get()));
        run.settle();
        run.step("what remains", () -> show(run.admin.describeAcls(AclBindingFilter.ANY).values().get()));
    }

    /** The client refuses most of these itself. Each request also has a valid ACL. */
    private void unusual() {
        String valid = "resourceType:2, resourceName:'" + run.name("x") + "', resourcePatternType:3, principal:'User:" + user + "', host:'*', operation:3, permissionType:3";
        new TreeMap<>(Map.ofEntries(
            Map.entry("an empty name", "resourceName:''"),
            Map.entry("another cluster name", "resourceType:4"),
            Map.entry("a prefix of the cluster", "resourceType:4, resourceName:'kafka-cluster', resourcePatternType:4"),
            Map.entry("the prefix star", "resourceName:'*', resourcePatternType:4"),
            Map.entry("an illegal topic name", "resourceName:'not a topic!'"),
            Map.entry("an operation that topics lack", "operation:9"),
            Map.entry("a principal without a type", "principal:'alice'"),
            Map.entry("an empty principal", "principal:''"),
            Map.entry("a principal without a name", "principal:'User:'"),
            Map.entry("a principal of another type", "principal:'Group:ops'"),
            Map.entry("a host name", "host:'example.invalid'"),
            Map.entry("an empty host", "host:''"),
            Map.entry("an IPv6 host", "host:'2001:db8::7'"),
            Map.entry("any resource", "resourceType:1"),
            Map.entry("any pattern", "resourcePatternType:1"),
            Map.entry("the pattern match", "resourcePatternType:2"),
            Map.entry("any operation", "operation:1"),
            Map.entry("any permission", "permissionType:1"),
            Map.entry("an unknown resource", "resourceType:0"),
            Map.entry("an unknown operation", "operation:99"))).forEach((name, fields) ->
                run.step("create with " + name, () -> Secure.askOnce("CreateAcls {creations:[{" + valid + "},{" + valid + "," + fields + "}]}")));
        String unknown = "resourceTypeFilter:2, resourceNameFilter:'" + run.name("none") + "', patternTypeFilter:3, operation:99, permissionType:1";
        run.step("describe with an unknown operation", () -> Secure.askOnce("DescribeAcls {" + unknown + "}"));
        run.step("delete with an unknown operation", () -> Secure.askOnce("DeleteAcls {filters:[{" + unknown + "}]}"));
        run.step("create nothing", () -> Secure.askOnce("CreateAcls {}"));
        run.step("delete nothing", () -> Secure.askOnce("DeleteAcls {}"));
    }
}
