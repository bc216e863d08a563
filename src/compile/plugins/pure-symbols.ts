/**
 * The imports that tell a plug-in nothing about the machine. These lists need not be complete: a missing name costs only
 * cache hits, while a wrong one gives stale results.
 */

const anyOf = (...lists: readonly string[]): RegExp =>
  new RegExp(`^(?:${lists.join(' ').trim().split(/\s+/).join('|')})$`)

const RUNTIME = String.raw`
  _ITM_\w+ _Unwind_\w+ _Jv_RegisterClasses __gmon_start__ __cxa_\w+ __g(?:xx|cc)_personality_v0 __dynamic_cast __once_proxy
  __tls_get_addr __errno_location __stack_chk_(?:fail|guard) __assert_fail __libc_single_threaded __register_atfork
  abort _?exit atexit _?setjmp __sigsetjmp (?:sig|_)?longjmp dl_iterate_phdr dlerror dlclose _*getauxval gnu_get_libc_version`
const MEMORY = String.raw`
  [mc]alloc realloc(?:array)? free (?:posix_)?memalign aligned_alloc malloc_usable_size getpagesize
  mmap mremap munmap mprotect madvise mlock munlock _obstack_\w+ obstack_free
  (?:w|raw)?mem(?:cpy|pcpy|ccpy|move|set|cmp|r?chr|mem) bcmp bcopy (?:explicit_)?bzero qsort(?:_r)? bsearch`
const TEXT = String.raw`
  (?:str|wcs)(?:n?(?:len|cmp|casecmp|cpy|cat|dup)|l(?:cpy|cat)|r?chr|chrnul|(?:case)?str|c?spn|pbrk|sep|tok(?:_r)?) stpn?cpy
  strto(?:u?ll?|[df]|ld|[iu]max) ato(?:i|ll?|f) l{0,2}(?:abs|div) (?:frexp|ldexp|modf|scalbn|copysign)[fl]? (?:hton|ntoh)[ls]
  (?:__xpg_)?(?:strerror(?:_r)?|basename) dirname fnmatch gai_strerror __ctype_(?:b|tolower|toupper)_loc to(?:lower|upper)
  is(?:alnum|alpha|blank|cntrl|x?digit|graph|lower|print|punct|space|upper) v?(?:s|sn|as|f|d)?printf v?[sf]scanf`
const THREADS = String.raw`
  _*pthread_(?:(?:attr|mutex|mutexattr|cond|condattr|rwlock|key)_\w+|create|join|detach|self|equal|once|[gs]etspecific)
  _*pthread_(?:sigmask|getattr_np|setname_np|get_minstack|atfork) prctl sched_yield (?:clock_nano|nano|u)?sleep pause
  signal raise sig(?:action|altstack|procmask|(?:add|empty|fill)set)`
/** Every hash table has a random seed. A cached result is still one that the compiler alone could give. */
const RANDOM = 'getrandom getentropy gettid s?rand(?:om)?'
/** These act on a file, socket or child process that only a traced call can provide. */
const ON_DESCRIPTORS = String.raw`
  p?(?:read|write)v? lseek close dup[23]? fcntl poll pipe2? socketpair eventfd epoll_(?:create1?|ctl|wait)
  f(?:data)?sync ftruncate sendfile splice copy_file_range readdir(?:64_r)? closedir dirfd
  std(?:out|err) f(?:dopen|close|flush|read|write|seeko?|tello?|eof|error|ileno|gets) (?:f|un)?getc f?put[cs] putchar perror
  rewind clearerr setv?buf _*getdelim getline __(?:overflow|uflow)
  accept4? bind connect listen shutdown [gs]etsockopt get(?:peer|sock)name recv(?:from|msg)? send(?:to|msg)? freeaddrinfo __res_init
  posix_spawn(?:_file_actions|attr)_\w+ execvp setpgid setsid waitp?id pidfd_getpid`
/** Allocation, type information, strings, containers, streams and exceptions. File streams call the traced `fopen`. */
const CXX = String.raw`
  _Z(?:n[wa]|d[la])\w+ _ZT[ISVT](?:N?S[tdios]|N10__cxxabiv1|P?K?[a-z]$)\w* _ZNK?S[adios]\w+ _ZSt(?:ls|rs|pl)\w+
  _ZN?K?St(?:7__cxx11|8__detail|3_V2)?\d+(?:basic_|__basic_file|ios_base|ctype|_Rb_tree|_List_node|_Prime_rehash|_Hash_bytes|_Sp_)\w*
  _ZN?K?St(?:3_V2)?\d+(?:__throw_|__glibcxx_assert|__ostream_|__once_|endl|flush|getline|cout|cerr|nothrow|terminate|bad_|exception)\w*
  _ZNK?St(?:3_V2)?\d+(?:[a-z]+_error|out_of_range|invalid_argument|[a-z]+_category)\w* _ZNSt6locale[CD][12]Ev`

const PURE = anyOf(RUNTIME, MEMORY, TEXT, THREADS, RANDOM, ON_DESCRIPTORS, CXX)
/** The C library's headers rename functions for large files, fortification and newer standards. */
const VARIANT = /^__isoc\d\d_|^__(?=\w+_chk$)|(?:64|_unlocked)?(?:_chk)?$/g

export const isPureSymbol = (name: string): boolean =>
  PURE.test(name) || PURE.test(name.replaceAll(VARIANT, ''))

/** Parts of a compiler's interface that ask the system on behalf of a plug-in, and the C++ library that gcc contains. */
export const SYSTEM_INTERFACE = anyOf(String.raw`
  _ZNK?4llvm(?:3sys(?!4path\d+(?!home|system_temp|cache|user)[a-z])|3vfs|\d+Time(?:r|Record))\w+
  pex_\w+ get_run_time local_tick _ZN?K?St(?:6chrono|10filesystem|12experimental|6thread|6locale)\w+`)
