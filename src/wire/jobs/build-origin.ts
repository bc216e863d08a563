/** Completes the details of a build from the variables of GitHub Actions, GitLab, Buildkite, CircleCI and Jenkins. */
import { Redactor } from '../../base/credentials.ts'
import {
  BUILD_COMMAND_CHARS_MAX,
  BUILD_DETAIL_CHARS_MAX,
  type BuildDetails,
} from './build-details.ts'

/** `known` wins, except for the branch: CI often checks out a pull request under another name. */
export function buildDetailsOf(
  known: BuildDetails,
  env: Readonly<Record<string, string | undefined>>,
): BuildDetails {
  const first = (names: string): string | undefined =>
    names
      .split(' ')
      .map((name) => env[name])
      .find(Boolean)
  const { GITHUB_SERVER_URL = 'https://github.com', GITHUB_REPOSITORY, GITHUB_RUN_ID } = env
  const github = GITHUB_REPOSITORY && `${GITHUB_SERVER_URL}/${GITHUB_REPOSITORY}`
  const details = {
    command: known.command,
    repository:
      known.repository ||
      github ||
      first('CI_PROJECT_URL BUILDKITE_REPO CIRCLE_REPOSITORY_URL GIT_URL'),
    commit:
      known.commit || first('GITHUB_SHA CI_COMMIT_SHA BUILDKITE_COMMIT CIRCLE_SHA1 GIT_COMMIT'),
    branch:
      first(
        'GITHUB_HEAD_REF GITHUB_REF_NAME CI_COMMIT_REF_NAME BUILDKITE_BRANCH CIRCLE_BRANCH GIT_BRANCH',
      ) ?? known.branch,
    user:
      known.user ||
      first('GITHUB_ACTOR GITLAB_USER_LOGIN BUILDKITE_BUILD_CREATOR CIRCLE_USERNAME USER'),
    ciRun:
      known.ciRun ||
      (github && GITHUB_RUN_ID && `${github}/actions/runs/${GITHUB_RUN_ID}`) ||
      first('CI_JOB_URL BUILDKITE_BUILD_URL CIRCLE_BUILD_URL BUILD_URL'),
  }
  return Object.fromEntries(
    Object.entries(details).flatMap(([field, value]) => {
      if (!value) return []
      const text =
        field === 'command'
          ? value.slice(0, BUILD_COMMAND_CHARS_MAX)
          : new Redactor().word(value).slice(0, BUILD_DETAIL_CHARS_MAX)
      return [[field, text.replaceAll('\0', '').toWellFormed()]]
    }),
  )
}
