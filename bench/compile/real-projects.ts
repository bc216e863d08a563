/** One real project for each way of building, with its default flags. real-projects.sh gets the sources. */

export interface RealProject {
  readonly sources: string
  /** Command lines, which get the prefix `mesh with --`. */
  readonly configure?: string
  readonly build: string
  /** What the build needs without mesh to use the local CPUs, if it takes a job count. */
  readonly jobs?: string
  /** What it needs under mesh to use the farm, if that is not a bare `-j`. */
  readonly meshVariables?: string
  /** A pattern for `find -name`. Default: the objects. */
  readonly products?: string
}

const NODE_GYP = '"$(npm root -g)/npm/node_modules/node-gyp/bin/node-gyp.js"'
const LEATHERMAN = ['LOCALE', 'LOGGING', 'NOWIDE', 'UTIL'].map(
  (one) => `-DLEATHERMAN_USE_${one}=ON`,
)

export const REAL_PROJECTS: Readonly<Record<string, RealProject>> = {
  libtool: { sources: 'jansson', configure: './configure', build: 'make', jobs: '-j$(nproc)' },
  meson: { sources: 'libslirp', configure: 'meson setup out', build: 'meson compile -C out' },
  cmake: {
    sources: 'libcbor',
    configure: 'cmake -B out -DCMAKE_BUILD_TYPE=RelWithDebInfo',
    build: 'cmake --build out',
    jobs: '-j$(nproc)',
  },
  scons: { sources: 'serf', build: 'scons', jobs: '-j$(nproc)' },
  waf: { sources: 'termbox', configure: 'python3 waf configure', build: 'python3 waf build' },
  debhelper: { sources: 'tree', build: 'dpkg-buildpackage -b -us -uc' },
  setuptools: {
    sources: 'python-lz4',
    build: 'env SETUPTOOLS_SCM_PRETEND_VERSION=4.0.2 /usr/bin/python3 setup.py build_ext',
  },
  'node-gyp': {
    sources: 'bcrypt',
    configure: `${NODE_GYP} configure --nodedir /usr`,
    build: `${NODE_GYP} build`,
    jobs: '-j $(nproc)',
    meshVariables: 'MAKEFLAGS=-j',
  },
  cgo: {
    sources: 'golang-github-bmatsuo-lmdb-go',
    configure: 'go mod init github.com/bmatsuo/lmdb-go',
    build: 'go build -o lmdb.a ./lmdb',
    products: 'lmdb.a',
  },
  Fortran: {
    sources: 'lbfgsb',
    build: 'make lbfgsb.o timer.o driver1.o driver2.o driver3.o',
    jobs: '-j$(nproc)',
  },
  Boost: {
    sources: 'leatherman',
    configure: `cmake -B out -G Ninja -DLEATHERMAN_DEFAULT_ENABLE=OFF ${LEATHERMAN.join(' ')}`,
    build: 'ninja -C out leatherman_logging',
  },
  'Boost.MPL': {
    sources: 'luabind',
    configure: 'cmake -B out -G Ninja -DCMAKE_BUILD_TYPE=RelWithDebInfo',
    build: `ninja -C out ${['class', 'class_info', 'class_rep'].map((one) => `src/CMakeFiles/luabind.dir/${one}.cpp.o`).join(' ')}`,
  },
  Qt: { sources: 'qhttpengine', configure: 'cmake -B out -G Ninja', build: 'ninja -C out' },
}
