//! Arguments of the pods in `clusters/sample`.

use std::net::IpAddr;

use clap::Subcommand;
use hyper::Uri;
use tombolo_clusterset::ClusterId;

#[derive(Debug, Subcommand)]
pub(crate) enum Sample {
    /// Answer HTTP and gRPC requests on port 8080 with the names of service and cluster
    Serve {
        /// Name of the service
        service: String,
        /// Id of this cluster
        cluster: ClusterId,
        /// Address of this pod
        address: IpAddr,
        /// Add the answer of this service: http://HOST:PORT, grpc://HOST:PORT, or tcp://HOST:PORT for a store
        #[arg(long, value_name = "URL")]
        calls: Vec<Uri>,
        /// Be a store that counts its calls
        #[arg(long, conflicts_with = "calls")]
        store: bool,
    },
    /// Send a GET request, and print the answer
    Call {
        /// The URL to call
        url: Uri,
        /// Send about ten requests a second until the process is stopped
        #[arg(long)]
        repeat: bool,
    },
}
