//! The client. Each call retries until it has a result, so the caller sets the time limit.

use anyhow::bail;
use quorate::metadata::PartitionId;
use quorate::routing::{Retry, Route, Routes};
use quorate::store::{Entry, Freshness, StoreError, Token, WriteIds};

use super::accounts::{Reply, Transfer};
use super::server::{Request, Response, call_node};

/// A client of one book. It makes one transfer at a time.
pub struct Client {
    routes: Routes,
    book: PartitionId,
    ids: WriteIds,
}

impl Client {
    pub async fn new(routes: Routes, book: i32) -> anyhow::Result<Client> {
        let book = routes.owner("ledger", book).await?.partition();
        Ok(Client { routes, book, ids: WriteIds::new() })
    }

    pub async fn transfer(&mut self, transfer: Transfer) -> anyhow::Result<Reply> {
        // All attempts have the same id, so the money moves only once.
        let request = Request::Transfer(self.ids.next_id(), transfer);
        match self.routes.call_partition(self.book, |route| attempt(route, &request)).await?? {
            Response::Transferred(reply) => Ok(reply),
            other => bail!("the response is {other:?}"),
        }
    }

    pub async fn balance(&self, account: &str) -> anyhow::Result<(Option<Token>, u64)> {
        let request = Request::Balance(Freshness::Latest, account.to_owned());
        match self.routes.call_partition(self.book, |route| attempt(route, &request)).await?? {
            Response::Balance(token, balance) => Ok((token, balance)),
            other => bail!("the response is {other:?}"),
        }
    }

    /// The transfers after a token, including those that were refused.
    pub async fn next(&self, after: Option<Token>) -> anyhow::Result<Vec<Entry>> {
        let request = Request::Next(after);
        match self.routes.call_follower(self.book, |route| attempt(route, &request)).await?? {
            Response::Entries(entries) => Ok(entries),
            other => bail!("the response is {other:?}"),
        }
    }
}

async fn attempt(route: Route, request: &Request) -> Result<Result<Response, StoreError>, Retry> {
    let result = call_node(&route.address, route.partition(), request).await;
    Retry::if_retriable(result.map_err(Retry::because)?)
}
