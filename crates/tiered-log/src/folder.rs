//! One cluster's folder in a bucket: its backups, its tokens, and its loans. Nothing here needs the cluster itself.
//!
//! A *loan* lists the chains that a cluster reads in the folder of the one from which it was restored.

mod catalog;
mod checks;
mod garbage;
mod removal;

use std::collections::{BTreeMap, BTreeSet};

pub(crate) use self::checks::Checked;
pub(crate) use self::garbage::Collector;
pub(crate) use self::removal::Removal;
use crate::backup::Draft;
use crate::ledger::Ledger;
use crate::obstacle::lasting;
use crate::{
    BlobError, BlobStore, Chain, ClusterId, Entropy, Layout, Obstacle, Reader, load, ownership,
    save,
};

/// The chains that a cluster reads in the folder of each other one.
pub(crate) type Loans = BTreeMap<ClusterId, BTreeSet<Chain>>;

/// The folder of a cluster. Each call may be cancelled, and repeated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Folder<'a> {
    reader: &'a Reader,
    cluster: ClusterId,
}

/// The cluster that has the loan with this name.
fn borrower(loan: &str) -> &str {
    loan.split('_').next().unwrap_or(loan)
}

/// `None` stands for an object that is missing or damaged.
fn intact<T>(loaded: Result<T, BlobError>) -> Result<Option<T>, BlobError> {
    match loaded {
        Err(BlobError::NotFound(_) | BlobError::Damaged(_)) => Ok(None),
        loaded => loaded.map(Some),
    }
}

/// A token of release 0.1.7 contains its name instead.
const TOKEN_CONTENT: &str = "2";

impl<'a> Folder<'a> {
    /// The folder of `cluster` in the bucket of `reader`.
    pub(crate) const fn new(reader: &'a Reader, cluster: ClusterId) -> Self {
        Self { reader, cluster }
    }

    const fn of(self, cluster: ClusterId) -> Self {
        Self { cluster, ..self }
    }

    fn store(self) -> &'a dyn BlobStore {
        &*self.reader.store
    }

    const fn layout(self) -> Layout {
        Layout::of(self.cluster)
    }

    /// The names in a folder, sorted.
    async fn list(self, folder: &str) -> Result<Vec<String>, BlobError> {
        let mut names = Vec::new();
        self.store()
            .list(folder, &mut |name| names.push(name.to_owned()))
            .await?;
        names.sort_unstable();
        Ok(names)
    }

    async fn delete(self, names: &[String]) -> Result<(), BlobError> {
        for name in names {
            self.store().delete(name).await?;
        }
        Ok(())
    }

    /// Creates the cluster's object in [`Layout::CLUSTERS`].
    pub(crate) async fn mark(self) -> Result<(), BlobError> {
        match save(self.store(), &self.layout().marker(), &()).await {
            Err(BlobError::Damaged(_only_its_existence_counts)) => Ok(()),
            saved => saved,
        }
    }

    /// The names of the tokens of all copies of the cluster.
    pub(crate) async fn tokens(self) -> Result<Vec<String>, BlobError> {
        let mut names = self.list(&self.layout().owners()).await?;
        names.retain(|name| u64::from_str_radix(name, 16).is_ok());
        Ok(names)
    }

    /// Whether a token is there. This costs less than a listing.
    pub(crate) async fn has_token(self, token: u64) -> Result<bool, BlobError> {
        let path = format!("{}/{}", self.layout().owners(), ownership::name(token));
        Ok(intact(self.store().read(&path, None).await)?.is_some())
    }

    /// Leaves a token.
    pub(crate) async fn create_token(self, token: u64) -> Result<(), BlobError> {
        let name = ownership::name(token);
        let path = format!("{}/{name}", self.layout().owners());
        self.store().create(&path, vec![TOKEN_CONTENT.into()]).await
    }

    /// Whether the `found` tokens are those of several copies of a cluster whose ledger is not known.
    pub(crate) async fn shows_twins(self, found: &[String]) -> Result<bool, BlobError> {
        if found.len() != 2 {
            return Ok(found.len() > 2);
        }
        // Release 0.1.7 keeps its previous token for a while, so two of its tokens show nothing.
        for name in found {
            let path = format!("{}/{name}", self.layout().owners());
            if self.store().read(&path, None).await? != name.as_bytes() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes the ledger's tokens before its last one. `found` is the result of [`Self::tokens`].
    pub(crate) async fn delete_old_tokens(
        self,
        ledger: &Ledger,
        found: &[String],
    ) -> Result<(), BlobError> {
        let old = ledger
            .tokens
            .iter()
            .rev()
            .skip(1)
            .copied()
            .map(ownership::name);
        let stored = old.filter(|name| found.contains(name));
        let folder = self.layout().owners();
        let paths = Vec::from_iter(stored.map(|name| format!("{folder}/{name}")));
        self.delete(&paths).await
    }

    /// The names of the loans of other clusters.
    pub(crate) async fn loans(self) -> Result<Vec<String>, BlobError> {
        let mut names = BTreeSet::new();
        for folder in self.layout().loan_folders() {
            names.extend(self.list(&folder).await?);
        }
        // File managers leave hidden files behind.
        names.retain(|name| !name.starts_with('.'));
        Ok(Vec::from_iter(names))
    }

    /// Reads either copy of a loan.
    async fn loan(self, name: &str) -> Result<Vec<Chain>, BlobError> {
        let [first, second] = self.layout().loan_folders();
        match load(self.store(), &format!("{first}/{name}")).await {
            Ok(chains) => Ok(chains),
            Err(error) => load(self.store(), &format!("{second}/{name}"))
                .await
                .or(Err(error)),
        }
    }

    /// The full names of both copies of the loans that `borrower` has here.
    async fn loans_of(self, borrower: &str) -> Result<Vec<String>, BlobError> {
        let mut names = Vec::new();
        for folder in self.layout().loan_folders() {
            names.extend(self.names_of(folder, borrower).await?);
        }
        Ok(names)
    }

    /// The clusters that have these `loans`.
    pub(crate) fn borrowers(loans: &[String]) -> Vec<String> {
        let mut all = Vec::from_iter(loans.iter().map(|name| borrower(name).to_owned()));
        all.dedup();
        all
    }

    /// The full names of the loans or tokens in `folder` that belong to `owner`.
    async fn names_of(self, folder: String, owner: &str) -> Result<Vec<String>, BlobError> {
        let mut names = self.list(&folder).await?;
        names.retain(|name| borrower(name) == owner);
        Ok(names
            .iter()
            .map(|name| format!("{folder}/{name}"))
            .collect())
    }

    /// The full names of this cluster's loans in the folder of `lender`.
    async fn loans_from(self, lender: ClusterId) -> Result<Vec<String>, BlobError> {
        self.of(lender).loans_of(&self.cluster.to_string()).await
    }

    /// Keeps `lender` from deleting the objects of these chains.
    pub(crate) async fn borrow(
        self,
        lender: ClusterId,
        chains: &BTreeSet<Chain>,
        entropy: &dyn Entropy,
    ) -> Result<(), BlobError> {
        let name = format!("{}_{:016x}", self.cluster, entropy.next_u64());
        for folder in Layout::of(lender).loan_folders() {
            save(self.store(), &format!("{folder}/{name}"), chains).await?;
        }
        Ok(())
    }

    /// Fails unless this cluster can write into the folder of `lender`.
    pub(crate) async fn probe(self, lender: ClusterId) -> Result<(), BlobError> {
        let name = format!("{lender}/probe");
        self.store().create(&name, vec!["probe".into()]).await?;
        let _the_next_probe_deletes_it = self.store().delete(&name).await;
        Ok(())
    }

    /// Deletes the tokens of a twin, or the loans of a borrower, that is gone for good.
    pub(crate) async fn forget(self, owner: &str) -> Result<(), Obstacle> {
        let mut names = self.names_of(self.layout().owners(), owner).await?;
        names.extend(self.loans_of(owner).await?);
        if names.is_empty() {
            return Err(lasting(format!(
                "{owner} is neither a twin nor a borrower of this cluster"
            )));
        }
        Ok(self.delete(&names).await?)
    }

    fn draft_name(self, draft: u64) -> String {
        format!("{}/{draft:016x}", self.layout().drafts())
    }

    /// Stores a draft under a random number, which it returns.
    pub(crate) async fn save_draft(
        self,
        draft: &Draft,
        entropy: &dyn Entropy,
    ) -> Result<u64, BlobError> {
        let number = entropy.next_u64();
        save(self.store(), &self.draft_name(number), draft).await?;
        Ok(number)
    }

    /// Reads a draft, unless it is lost.
    pub(crate) async fn load_draft(self, draft: u64) -> Result<Option<Draft>, BlobError> {
        intact(load(self.store(), &self.draft_name(draft)).await)
    }

    /// Like [`Self::load_draft`], but a draft that the store refuses is lost too.
    pub(crate) async fn served_draft(self, draft: u64) -> Result<Option<Draft>, BlobError> {
        Ok(self.insist(|| self.load_draft(draft)).await?.ok().flatten())
    }

    /// Deletes a draft that this process has stored and replaced. A twin may need any other.
    pub(crate) async fn delete_draft(self, draft: u64) -> Result<(), BlobError> {
        self.store().delete(&self.draft_name(draft)).await
    }
}
