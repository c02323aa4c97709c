//! The command line.

use rivven_tests::sim::{
    Feature, Features, SwarmOptions, SwarmReport, fault_names, run_healing, run_restores,
    run_swarm, run_zones,
};

/// Runs seeds of a simulated cluster of whole nodes
///
/// Each seed draws its features, unless an option selects a fixed mode.
///
/// Exit code 1: an invariant was broken; the seed and the invariant are printed.
#[derive(Debug, Clone, clap::Parser)]
#[command(name = "sim", args_override_self = true)]
pub(crate) struct Arguments {
    /// The first seed
    #[arg(long = "seed", value_name = "S", default_value_t = 1)]
    pub(crate) first: u64,
    /// The number of seeds
    #[arg(long = "seeds", value_name = "N", default_value_t = 10)]
    pub(crate) count: u64,
    /// Continues with further seeds until M minutes of wall time have passed. With --planted: starts
    /// no further bug after M minutes
    #[arg(long, value_name = "M")]
    pub(crate) minutes: Option<u64>,
    /// Simulated seconds with faults per seed
    #[arg(long, value_name = "T", default_value_t = SwarmOptions::default().seconds)]
    secs: u64,
    /// Seeds that run in parallel
    #[arg(long, value_name = "J")]
    #[arg(default_value_t = std::thread::available_parallelism().map_or(1, usize::from))]
    pub(crate) jobs: usize,
    /// Runs one seed and prints its events. If it breaks an invariant, finds a small set of faults
    /// that suffices
    #[arg(long, value_name = "S", overrides_with_all = ["traces", "planted"])]
    pub(crate) replay: Option<u64>,
    /// With --replay: injects only the faults of these steps
    #[arg(long, value_name = "A,B", value_parser = parse_steps)]
    only: Option<Box<[u64]>>,
    /// Fails if a seed is thin: too little has happened in it to prove anything
    #[arg(long)]
    pub(crate) dense: bool,
    /// Fails if no seed reached one of the coverage marks
    #[arg(long)]
    pub(crate) marks: bool,
    /// Prints only the trace of each seed, for comparing two processes
    #[arg(long, overrides_with = "planted")]
    pub(crate) traces: bool,
    /// Plants each known bug and counts the seeds until it is found; fails if one is not found in
    /// --seeds seeds. Bugs that are left to a crate's tests are only listed. Needs the patched build
    /// that `cargo xtask sim --planted` makes
    #[arg(long)]
    pub(crate) planted: bool,
    /// With --planted: only this bug. With --replay: replays with this bug
    #[arg(long, value_name = "NAME")]
    pub(crate) bug: Option<String>,
    /// With --planted: begins with the N-th bug, counting in a circle, so that runs with --minutes
    /// can leave out different ones
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) first_bug: usize,
    /// Combines these features instead of those that a seed draws
    #[arg(long, value_name = "A,B", value_delimiter = ',', conflicts_with_all = [
        "plain", "dense", "planted", "members", "moves", "compaction", "transactions", "queues",
        "mirrors", "buckets", "distance", "restores", "healing", "boundaries",
    ])]
    features: Vec<Feature>,
    /// The fixed mode with only plain topics and consumer groups
    #[arg(long)]
    plain: bool,
    /// In a third of the seeds, nodes join the cluster and leave it permanently
    #[arg(long)]
    members: bool,
    /// Reassigns the partitions that clients write
    #[arg(long)]
    moves: bool,
    /// Clients write a compacted topic; --marks then asks for the marks of compaction
    #[arg(long)]
    compaction: bool,
    /// Clients consume, transform and produce in transactions; --marks then asks for their marks
    #[arg(long, conflicts_with = "compaction")]
    transactions: bool,
    /// As --transactions, while a share group reads the input and the output
    #[arg(long, conflicts_with = "compaction")]
    queues: bool,
    /// A link copies from a faulty source, and is promoted or fails over; --marks then asks for its marks
    #[arg(long, conflicts_with_all = ["compaction", "transactions", "queues", "restores", "healing"])]
    mirrors: bool,
    /// As --queues, with tiered topics and backups in a faulty bucket, which are restored at the end
    #[arg(long, conflicts_with_all = ["compaction", "mirrors", "restores", "healing"])]
    buckets: bool,
    /// The nodes, or one of them, are 80 ms of round trip apart, or 300 ms with the wan preset
    #[arg(long)]
    distance: bool,
    /// Backs up one to five nodes, restores them, and checks what survives. It has its own workload
    /// and faults, and ignores --secs
    #[arg(long, conflicts_with_all = [
        "only", "dense", "marks", "planted", "members", "moves", "compaction", "transactions",
        "queues", "distance", "faults", "calm", "boundaries",
    ])]
    pub(crate) restores: bool,
    /// Five nodes repair and balance themselves. The seeds take turns among 14 scenarios, and
    /// ignore --secs
    #[arg(long, conflicts_with_all = [
        "only", "dense", "marks", "planted", "members", "moves", "compaction", "transactions",
        "queues", "distance", "faults", "calm", "boundaries", "restores",
    ])]
    pub(crate) healing: bool,
    /// With --healing: six nodes in three racks, and the scenarios for those
    #[arg(long, requires = "healing")]
    zones: bool,
    /// Injects these kinds of faults instead of those that a seed draws
    #[arg(long, value_name = "A,B", value_delimiter = ',', action = clap::ArgAction::Set)]
    #[arg(value_parser = clap::builder::PossibleValuesParser::new(fault_names()))]
    faults: Option<Vec<String>>,
    /// No faults
    #[arg(long)]
    calm: bool,
    /// Treats a seed as the number of a sync at which the power fails, for one node (an odd number)
    /// or for all; the cluster must recover (try --secs 20)
    #[arg(long)]
    pub(crate) boundaries: bool,
    /// Runs only every E-th seed
    #[arg(long, value_name = "E", default_value_t = 1)]
    pub(crate) every: u64,
    /// Prints one JSON object as the last line
    #[arg(long)]
    pub(crate) json: bool,
    #[arg(skip)]
    pub(crate) options: SwarmOptions,
}

/// The seed whose syncs are counted with `--boundaries`.
const BOUNDARIES_SEED: u64 = 1;

fn parse_steps(list: &str) -> Result<Box<[u64]>, std::num::ParseIntError> {
    let steps = list.split(',').filter(|step| !step.is_empty());
    steps.map(str::parse).collect()
}

impl Arguments {
    /// Runs a seed, or with `--boundaries` a power loss at the sync with this number.
    pub(crate) fn run(&self, seed: u64, options: &SwarmOptions) -> std::io::Result<SwarmReport> {
        if self.restores {
            return run_restores(seed, options.story);
        }
        if self.zones {
            return run_zones(seed, options.story);
        }
        if self.healing {
            return run_healing(seed, options.story);
        }
        if !self.boundaries {
            return run_swarm(seed, options);
        }
        let options = SwarmOptions {
            power_lost_after_syncs: Some(seed),
            ..options.clone()
        };
        Ok(SwarmReport {
            seed,
            ..run_swarm(BOUNDARIES_SEED, &options)?
        })
    }

    /// Whether the seeds have their own workload and faults.
    pub(crate) const fn has_scenario(&self) -> bool {
        self.restores || self.healing
    }

    /// The arguments, other than the seed, that repeat a run.
    pub(crate) fn for_replay(&self) -> String {
        if self.restores {
            return "--restores".to_owned();
        }
        if self.zones {
            return "--healing --zones".to_owned();
        }
        if self.healing {
            return "--healing".to_owned();
        }
        let modes = [
            (!self.options.is_mixed(), " --plain"),
            (self.boundaries, " --boundaries"),
            (self.options.members, " --members"),
            (self.options.moves, " --moves"),
            (self.options.compaction, " --compaction"),
            (self.options.transactions, " --transactions"),
            (self.options.queues, " --queues"),
            (self.options.mirrors, " --mirrors"),
            (self.options.buckets, " --buckets"),
            (self.options.distance, " --distance"),
            (!self.options.faults, " --calm"),
        ];
        let modes = modes.into_iter().filter(|(is_on, _)| *is_on);
        let mut modes: String = modes.map(|(_, flag)| flag).collect();
        if !self.features.is_empty() {
            let names: Vec<_> = self.features.iter().map(|feature| feature.name()).collect();
            modes = format!("{modes} --features {}", names.join(","));
        }
        let kinds = self.options.kinds.as_ref();
        let kinds = kinds.map(|kinds| format!(" --faults {}", kinds.join(",")));
        let kinds = kinds.unwrap_or_default();
        format!("--secs {}{modes}{kinds}", self.options.seconds)
    }

    fn features(&self) -> Features {
        let modes = [
            self.plain,
            self.dense,
            self.planted,
            self.bug.is_some(),
            self.members,
            self.moves,
            self.compaction,
            self.transactions,
            self.queues,
            self.mirrors,
            self.buckets,
            self.distance,
            self.boundaries,
            self.faults.is_some(),
        ];
        if !self.features.is_empty() {
            Features::Named(self.features.iter().copied().collect())
        } else if modes.contains(&true) {
            Features::OfMode
        } else {
            Features::Drawn
        }
    }

    /// Reads the command line, or exits.
    pub(crate) fn read() -> Self {
        let mut this = <Self as clap::Parser>::parse();
        if let Some(seed) = this.replay {
            (this.first, this.count) = (seed, 1);
        }
        (this.jobs, this.every) = (this.jobs.max(1), this.every.max(1));
        this.options = SwarmOptions {
            features: this.features(),
            seconds: this.secs,
            faults: !this.calm,
            story: this.replay.is_some(),
            only: this.only.take().map(Vec::from),
            members: this.members,
            moves: this.moves,
            compaction: this.compaction,
            transactions: this.transactions || this.queues || this.buckets,
            queues: this.queues || this.buckets,
            buckets: this.buckets,
            mirrors: this.mirrors,
            distance: this.distance,
            kinds: this.faults.take(),
            ..this.options
        };
        this
    }
}
