//! The section that names the bucket of `rivven-node`.

use std::path::PathBuf;

use super::declare::section;

section! {
    /// The `bucket` section: the object storage for tiered topics and backups. All nodes need the same bucket.
    #[derive(Default)]
    BucketSettings "bucket" {
        /// An S3 bucket, as `s3://BUCKET` or `s3://BUCKET/PREFIX`.
        url: Option<String>, Text, "The S3 bucket, as s3://BUCKET/PREFIX";
        /// A directory that all nodes share, in place of the URL.
        directory: Option<PathBuf>, Path, "A directory that all nodes share, in place of S3";
        /// The URL of a service other than Amazon's. Default: `AWS_ENDPOINT_URL`, if that is set.
        endpoint: Option<String>, Text, "The URL of an S3 service other than Amazon's";
        /// The bucket's region. Default: `AWS_REGION`, or else `us-east-1`.
        region: Option<String>, Text, "The bucket's region";
        /// The CAs that may sign the service's certificate, in PEM. Default: those of the system.
        ca_file: Option<PathBuf>, Path, "The CAs of the service's certificate, in PEM";
        /// Whether requests name the bucket in the host, as in `https://BUCKET.s3.REGION.amazonaws.com`, and not in
        /// the path.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        virtual_host: Option<bool>, Switch, "Whether requests name the bucket in the host";
        /// An HTTP proxy, as `http://HOST:PORT`. `NO_PROXY` names exceptions. A password belongs in the variable. Default: `HTTPS_PROXY`,
        /// if that is set and the service uses HTTPS.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        proxy: Option<String>, Text, "An HTTP proxy for the requests to the bucket";
        /// Whether each upload has a SHA-256 checksum. Object Lock needs that, and some other stores refuse it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        checksums: Option<bool>, Switch, "Whether each upload has a checksum header";
        /// The encryption that each upload asks the store for: `AES256`, `aws:kms` or `aws:kms:dsse`. Default:
        /// `aws:kms` with a `kms_key_id`, or else none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        encryption: Option<String>, Text, "The store's encryption: AES256, aws:kms or aws:kms:dsse";
        /// The id or the ARN of the KMS key for that.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        kms_key_id: Option<String>, Text, "The id or the ARN of the KMS key";
        /// The id of the access key. It needs `secret_access_key_file`.
        access_key_id: Option<String>, Text, "The id of the access key";
        /// A file with that key's secret.
        secret_access_key_file: Option<PathBuf>, Path, "A file with that key's secret";
        /// A file in the format of `~/.aws/credentials`, in place of those two. The node reads it again
        /// every 10 s.
        credentials_file: Option<PathBuf>, Path, "A file in the format of ~/.aws/credentials";
        /// Whether a node without other credentials asks the metadata service of EC2, ECS or EKS.
        use_metadata_service: Option<bool>, Switch, "Whether credentials may come from the cloud";
        /// A file with a secret of at least 32 characters, which encrypts the users in backups.
        backup_key_file: Option<PathBuf>, Path, "A file with the secret that encrypts users in backups";
        /// The most that this node uploads for a backup. It does not limit tiering.
        backup_bytes_per_second: Option<u64>, Bytes, "The most that a node uploads for a backup",
            within 1 << 20..=1 << 40;
        /// The memory for uploads and for reads from the bucket. Default: an eighth of the memory limit,
        /// and at most 128 MiB.
        memory_bytes: Option<u64>, Bytes, "Memory for uploads and for reads from the bucket",
            within 32 << 20..=4 << 30;
        /// How long the last batches of an idempotent producer stay local, so that a new replica recognizes
        /// its retries. Keep it above the producers' `delivery.timeout.ms`.
        retry_window_secs: Option<u64>, SECONDS, "How long a producer's last batches stay local",
            within 0..=86_400;
        /// How long the objects of a deleted topic stay. Time in which the cluster is down does not count.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        deleted_topic_grace_secs: Option<u64>, SECONDS, "How long the objects of a deleted topic stay",
            within 0..=31_536_000;
        /// The percentage of the stored records that the nodes download and check each day. 0 turns that off.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        check_percent_per_day: Option<u64>, Count, "The percentage of the records that is checked each day",
            within 0..=100;
    }
}
