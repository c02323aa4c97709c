package clients;

import static clients.Run.sorted;
import static clients.Transactions.settled;

import clients.Transactions.Writer;
import java.util.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.TopicPartition;

/** Finding and ending transactions (KIP-664), with the admin client and with kafka-transactions. */
final class TransactionAdmin {
    private static final String TOOL = "TransactionsCommand";
    private static final Set<TransactionState> ENDED = Set.of(TransactionState.EMPTY, TransactionState.COMPLETE_COMMIT, TransactionState.COMPLETE_ABORT);

    private final Run run;
    private final Admin admin;
    /** The name of both the topic and the transactional id. */
    private final String name;
    private final TopicPartition first;

    TransactionAdmin(Run run) throws Exception {
        this.run = run;
        admin = run.admin;
        name = run.topic("t", 1);
        first = new TopicPartition(name, 0);
    }

    private static TransactionDescription describe(Run run, String id) throws Exception {
        return run.admin.describeTransactions(List.of(id)).description(id).get();
    }

    /** Waits until the id has no transaction that is open or lacks markers. */
    static TransactionDescription ended(Run run, String id) throws Exception {
        return Run.poll(() -> describe(run, id), found -> ENDED.contains(found.state()));
    }

    private static List<Object> show(TransactionDescription found) {
        return List.of(found.state(), found.producerEpoch(), found.transactionTimeoutMs(), sorted(found.topicPartitions()));
    }

    private List<String> list(ListTransactionsOptions options) throws Exception {
        var own = admin.listTransactions(options).all().get().stream().filter(t -> t.transactionalId().startsWith(run.name(""))).toList();
        return sorted(own, t -> t.transactionalId().replace(run.name(""), "") + " " + t.state());
    }

    private ProducerState producer() throws Exception {
        return admin.describeProducers(List.of(first)).partitionResult(first).get().activeProducers().get(0);
    }

    private static List<Object> show(ProducerState found) {
        return List.of(found.producerEpoch(), found.lastSequence(), found.currentTransactionStartOffset(), found.coordinatorEpoch().isPresent());
    }

    void calls() throws Exception {
        new Writer(run, run.name("idle")).close();
        try (Writer writer = new Writer(run, name)) {
            run.step("describe a new id", () -> List.of(show(describe(run, name)), describe(run, name).transactionStartTimeMs()));
            writer.send(name, "a");
            run.step("describe while open", () -> show(describe(run, name)));
            run.step("start time", () -> Math.abs(System.currentTimeMillis() - describe(run, name).transactionStartTimeMs().orElseThrow()) < 120_000);
            run.step("describeProducers while open", () -> show(producer()));
            listing();
            writer.commit();
            run.step("describe after a commit", () -> show(ended(run, name)));
            run.step("describeProducers after a commit", () -> show(producer()));
            writer.send(name, "b");
            writer.abort();
            run.step("describe after an abort", () -> show(ended(run, name)));
            writer.send(name, "c");
            run.step("fenceProducers", () -> {
                var result = admin.fenceProducers(List.of(name));
                return List.of(result.producerId(name).get() == producer().producerId(), result.epochId(name).get() > 2, ended(run, name).state(), settled(run, name));
            });
            run.refused("commit after fenceProducers", writer::commit);
        }
        try (Writer writer = new Writer(run, name)) {
            writer.send(name, "d");
            run.step("forceTerminateTransaction", () -> admin.forceTerminateTransaction(name).result());
            run.step("records after forceTerminateTransaction", () -> settled(run, name));
            run.refused("commit after forceTerminateTransaction", writer::commit);
        }
        aborting();
    }

    private void listing() {
        run.step("list", () -> list(new ListTransactionsOptions()));
        run.step("list by state", () -> list(new ListTransactionsOptions().filterStates(List.of(TransactionState.ONGOING, TransactionState.PREPARE_ABORT))));
        run.step("list by producer id", () -> list(new ListTransactionsOptions().filterProducerIds(List.of(producer().producerId()))));
        run.step("list by pattern", () -> list(new ListTransactionsOptions().filterOnTransactionalIdPattern(".*-id[a-z]+")));
        run.step("list by a pattern that matches a part", () -> list(new ListTransactionsOptions().filterOnTransactionalIdPattern("idle")));
        run.refused("list by a bad pattern", () -> list(new ListTransactionsOptions().filterOnTransactionalIdPattern("(")));
        for (long ms : List.of(0, 3_600_000)) {
            run.step("list open for " + ms + " ms", () -> list(new ListTransactionsOptions().filterStates(List.of(TransactionState.ONGOING)).filterOnDuration(ms)));
        }
    }

    private void aborting() throws Exception {
        try (Writer writer = new Writer(run, name)) {
            writer.send(name, "e");
            ProducerState open = producer();
            short epoch = (short) open.producerEpoch();
            int coordinatorEpoch = open.coordinatorEpoch().orElse(0);
            run.refused("abortTransaction with an older epoch", () ->
                admin.abortTransaction(new AbortTransactionSpec(first, open.producerId(), (short) (epoch - 1), coordinatorEpoch)).all());
            run.step("abortTransaction", () -> admin.abortTransaction(new AbortTransactionSpec(first, open.producerId(), epoch, coordinatorEpoch)).all());
            run.step("records after abortTransaction", () -> settled(run, name));
            run.step("commit after abortTransaction", writer::commit);
        }
    }

    void tool() throws Exception {
        Tools tools = new Tools(run);
        try (Writer writer = new Writer(run, name)) {
            writer.send(name, "a");
            writer.commit();
            writer.send(name, "b");
            tools.parts("list", TOOL, "list --transactional-id-pattern $T", name + "|Ongoing");
            tools.parts("describe", TOOL, "describe --transactional-id $T", "1\\s+Ongoing\\s+600000|" + first);
            run.refused("describe an unknown id", () -> tools.tool(TOOL, "describe --transactional-id $T-absent"));
            tools.parts("describe-producers", TOOL, "describe-producers --topic $T --partition 0", "\\d+(?=\\s*$)");
            // The records are ten minutes old, so the tool asks the coordinator about their transaction.
            tools.whole("find-hanging", TOOL, "find-hanging --topic $T --max-transaction-timeout 1");
            run.refused("abort at another offset", () -> tools.tool(TOOL, "abort --topic $T --partition 0 --start-offset 0"));
            tools.whole("abort", TOOL, "abort --topic $T --partition 0 --start-offset 2");
            run.step("records after abort", () -> settled(run, name));
        }
        String other = run.topic("other", 1);
        try (Writer writer = new Writer(run, other)) {
            writer.send(other, "a");
            tools.whole("forceTerminateTransaction", TOOL, "forceTerminateTransaction --transactionalId " + other);
            run.step("records after forceTerminateTransaction", () -> settled(run, other));
        }
    }
}
