/**
 * Revisions of the sandbox. Versions of mesh that show a job different files, modes or devices must not share its
 * results, so a change of what a job sees increments one of these numbers.
 */
import { isCompile } from './compile-action.ts'
import { NIX_STORE_BUILDER, type Derivation } from './derivation.ts'

/**
 * For jobs with the host's tools. It is part of the digest of the host's files. It is not in the userland, so that
 * workers of two revisions still build one request together.
 *
 * 1. Setuid and setgid bits are dropped, and equal inputs may share an inode.
 * 2. Since 0.8: those bits are kept, and each input file has its own inode.
 */
export const HOST_SANDBOX_REVISION = 2

/**
 * For jobs in an image. It is part of the action's fingerprint.
 *
 * 1. The image's files are read-only, and /etc has the worker's `services` and `protocols`.
 * 2. Since 0.4: the files have ordinary modes, and there are /dev/tty and the CPUs in /sys.
 * 3. Since 0.8: setuid and setgid bits are kept, and each file of the inputs and layers has its own inode.
 */
export const IMAGE_SANDBOX_REVISION = 3

/** A revision for images. Undefined if it is unknown, as in the actions of a root of 0.4 or earlier. */
export type SandboxRevision = number | undefined

/** The number of later revisions that this version tells apart, for workers that are upgraded before their root. */
const LATER_REVISIONS_MAX = 3
/** The candidates for the revision in a digest, most likely first. */
export const SANDBOX_REVISIONS: readonly SandboxRevision[] = [
  ...new Set([
    IMAGE_SANDBOX_REVISION,
    undefined,
    ...Array.from({ length: IMAGE_SANDBOX_REVISION + LATER_REVISIONS_MAX }, (_, at) => at + 1),
  ]),
]

/**
 * Whether the revisions differ for this job, if it runs in an image. Nix and Guix builds have a layout of their own,
 * which no revision has changed. The client of a compile checks what the compiler has read against its own files.
 */
export const dependsOnSandbox = ({
  builder,
  args,
}: Pick<Derivation, 'builder' | 'args'>): boolean =>
  builder !== NIX_STORE_BUILDER && !isCompile({ argv: [builder, ...args.slice(0, 3)], image: [] })

/** A worker reports its sandbox's revision for images as a feature. */
const SANDBOX_PREFIX = 'mesh-sandbox-'
/** For derivations that change their image's files. Unlike the feature of a revision, later revisions keep it. */
const WRITABLE_IMAGES_FEATURE = 'writable-images'

/** Returns the features that match exactly this revision; none if it is unknown. */
export const exactSandboxFeatures = (revision: SandboxRevision): string[] =>
  revision === undefined ? [] : [`${SANDBOX_PREFIX}${revision}`]

/** Returns the features that an image environment of this revision has. */
export const sandboxFeaturesOf = (revision: number): string[] => [
  ...exactSandboxFeatures(revision),
  ...(revision >= 2 ? [WRITABLE_IMAGES_FEATURE] : []),
]

export const isSandboxFeature = (feature: string): boolean =>
  feature.startsWith(SANDBOX_PREFIX) || feature === WRITABLE_IMAGES_FEATURE

export const sandboxRevisionOf = ({
  features,
}: {
  readonly features: readonly string[]
}): SandboxRevision =>
  SANDBOX_REVISIONS.find((one) => one !== undefined && features.includes(`${SANDBOX_PREFIX}${one}`))
