//! The stored messages, generated from `proto/stored.proto`.
#![expect(unreachable_pub, reason = "generated code")]

tonic::include_proto!("tombolo.stored");
