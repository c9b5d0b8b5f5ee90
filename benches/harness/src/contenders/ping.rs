//! PING on a plain socket, which measures the round trip.

use std::time::Instant;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::Fault;
use crate::checker::Faults;
use crate::load::{Boxed, Contender, Load, Sample, Turn};

pub(crate) struct Ping {
    pub(crate) address: std::net::SocketAddr,
}

impl Contender for Ping {
    fn turn<'a>(&'a self, load: &'a Load) -> Boxed<'a, Result<Turn, Fault>> {
        Box::pin(async move {
            let mut stream = TcpStream::connect(self.address).await?;
            stream.set_nodelay(true)?;
            let mut turn = Turn::new(load);
            let begin = Instant::now();
            while begin.elapsed() < load.warm_up + load.span {
                let asked = Instant::now();
                stream.write_all(b"*1\r\n$4\r\nPING\r\n").await?;
                let mut reply = [0; 7];
                stream.read_exact(&mut reply).await?;
                if &reply != b"+PONG\r\n" {
                    return Err("not the reply of a PING".into());
                }
                turn.samples.push(Sample {
                    done: begin.elapsed(),
                    acquire: asked.elapsed(),
                });
            }
            Ok(turn)
        })
    }

    fn faults(&self) -> Faults {
        Faults::default()
    }
}
