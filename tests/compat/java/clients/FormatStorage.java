package clients;

import kafka.tools.StorageTool;

/** Runs {@code kafka-storage format} for several nodes in one JVM. Arguments: CLUSTER_ID FILE... */
public final class FormatStorage {
    private FormatStorage() {}

    public static void main(String[] args) {
        for (int i = 1; i < args.length; i++) {
            String[] format = {"format", "--cluster-id", args[0], "--config", args[i]};
            if (StorageTool.execute(format, System.out) != 0) {
                System.exit(1);
            }
        }
    }
}
