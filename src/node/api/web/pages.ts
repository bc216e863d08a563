/** The two HTML documents: the login page, and the frame that the dashboard (`src/web`) fills. */

export const LOG_PATH_PREFIX = '/logs/'

export const ICON = `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 32 32"><rect width="32" height="32" rx="7" fill="#2f6fde"/><path d="M16 9 8.5 22h15z" fill="none" stroke="#fff" stroke-width="2"/><g fill="#fff"><circle cx="16" cy="9" r="3.4"/><circle cx="8.5" cy="22" r="3.4"/><circle cx="23.5" cy="22" r="3.4"/></g></svg>
`

interface Versions {
  readonly script: string
  readonly style: string
}

const documentOf = (title: string, { style }: Pick<Versions, 'style'>, body: string): string =>
  `<!doctype html>
<html lang="en">
<head>
<meta charset="utf-8">
<title>${title}</title>
<meta name="viewport" content="width=device-width">
<meta name="color-scheme" content="light dark">
<link rel="icon" href="/icon.svg">
<link rel="stylesheet" href="/app.css?${style}">
</head>
<body>
${body}
</body>
</html>
`

export const loginPage = (versions: Versions): string =>
  documentOf(
    'Log in · mesh',
    versions,
    `<main class="login">
<h1>mesh</h1>
<p id="state" role="status">You are not logged in here.</p>
<p id="hints"></p>
<div id="providers"></div>
<form>
<label for="token">Token</label>
<input id="token" type="password" autocomplete="off" required>
<button>Log in</button>
</form>
<p>If you have mesh, <code>mesh dashboard</code> logs you in.</p>
</main>
<script src="/login.js"></script>`,
  )

export const dashboardPage = (versions: Versions): string =>
  documentOf(
    'mesh',
    versions,
    `<div id="app"><noscript><p>This page needs JavaScript. The same information is shown by <code>mesh status</code>, <code>mesh requests</code> and <code>mesh nodes</code>.</p></noscript></div>
<script type="module" src="/app.js?${versions.script}"></script>`,
  )

/** Where `nix log` and `guix build --log-file` find the log of a derivation of each store. */
export const BUILD_LOG_ROUTES = [
  ['/nix/log/', '/nix/store'],
  ['/guix/log/', '/gnu/store'],
] as const

export const isBuildLogPath = (path: string): boolean =>
  BUILD_LOG_ROUTES.some(([prefix]) => path.startsWith(prefix))
