/** All fuzz targets. To add a decoder, list its name, samples and function in a file under targets/. */
import type { Target } from './target.ts'
import { BLOBS } from './targets/blobs.ts'
import { BUILD_EVENTS } from './targets/build-events.ts'
import { BULK } from './targets/bulk.ts'
import { COMPILES } from './targets/compiles.ts'
import { BUCKET } from './targets/bucket.ts'
import { DAEMON } from './targets/daemon.ts'
import { FILES } from './targets/files.ts'
import { GRPC } from './targets/grpc.ts'
import { JOBS } from './targets/jobs.ts'
import { LINKS } from './targets/links.ts'
import { NETWORK_BOOT } from './targets/network-boot.ts'
import { ROOT_STATE } from './targets/root-state.ts'
import { NIX } from './targets/nix.ts'
import { SCHEDULER } from './targets/scheduler.ts'
import { SOCKETS } from './targets/sockets.ts'
import { TRUST } from './targets/trust.ts'
import { WIRE } from './targets/wire.ts'

export const TARGETS: readonly Target[] = [
  ...WIRE,
  ...COMPILES,
  ...TRUST,
  ...FILES,
  ...NIX,
  ...GRPC,
  ...BUILD_EVENTS,
  ...LINKS,
  ...JOBS,
  ...BLOBS,
  ...BUCKET,
  ...NETWORK_BOOT,
  ...ROOT_STATE,
  ...BULK,
  ...SCHEDULER,
  ...SOCKETS,
  ...DAEMON,
]
