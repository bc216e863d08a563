;; Guix's own recipes, with a seed (scripts/seed-prefix.ts) in place of the bootstrap, and with Debian's source archives.
;;
;;   guix repl -- recipes.scm COLLECTION URL ARCHIVES derive NAME...     prints NAME and its derivation, for each NAME
;;   guix repl -- recipes.scm COLLECTION URL ARCHIVES draw SEED COUNT BYTES     prints NAME and the archives that it needs
;;
;; Each line of the file ARCHIVES is `SHA256 BYTES FILE [PACKAGE]`, and URL/SHA256 is that archive. It serves the packages
;; that declare its hash, or else PACKAGE. A NAME is a package, `graft` or `profile`.
(use-modules (guix) (guix base16) (guix build-system gnu) (guix profiles) (guix search-paths) (guix memoization)
             ((guix build-system) #:select (bag)) ((guix download) #:select (url-fetch))
             (gnu packages) (gnu packages base) ((gcrypt hash) #:select ((sha256 . sha256-of)))
             (ice-9 match) (ice-9 textual-ports) (rnrs bytevectors) (srfi srfi-1) (srfi srfi-26))

(define-values (script collection url archives-file command operands)
  (match (command-line) ((a b c d e . rest) (values a b c d e rest))))
(define store (open-connection))
(define (add path) (add-to-store store (basename path) #t "sha256" path))

(define seed-derivation
  (let* ((tools (add (string-append collection "/busybox")))
         (busybox (string-append tools "/busybox"))
         (files (add (string-append collection "/seed")))
         (relocate (add (string-append (dirname script) "/relocate.sh"))))
    (derivation store "seed" busybox (list "sh" "-e" relocate)
                #:sources (list tools files relocate)
                #:env-vars `(("seed" . ,files) ("busybox" . ,busybox)))))

;; Stands in for an explicit input. Those come first in PATH, where the whole seed would hide the wrapper of ld.
(define few-tools
  (let ((tools (string-append (derivation->output-path seed-derivation) "/bin")))
    (derivation store "few-tools" (string-append tools "/bash")
                (list "-ec" "mkdir -p $out/bin; ln -s $PATH/{sh,bash,perl,python3,m4,pkg-config} $out/bin")
                #:inputs (list (derivation-input seed-derivation)) #:env-vars `(("PATH" . ,tools)))))

(define (in-seed? p)
  (member (package-name p)
          '("bash" "bash-minimal" "gettext" "gettext-minimal" "m4" "perl" "pkg-config" "python" "python-minimal")))

(define (package-of label drv)
  (package
    ;; Guix takes the version of Guile from this package.
    (inherit hello) (name label) (version "3.0.8") (source #f) (outputs '("out"))
    (build-system
     ((@ (guix build-system) build-system)
      (name 'seed) (description "")
      (lower (lambda* (label #:key system #:allow-other-keys)
               (bag (name label) (system system) (build (lambda _ (with-monad %store-monad (return drv)))))))))
    (native-search-paths
     (map (lambda (name directory) (search-path-specification (variable name) (files (list directory))))
          '("C_INCLUDE_PATH" "CPLUS_INCLUDE_PATH" "LIBRARY_PATH" "PKG_CONFIG_PATH")
          '("include" "include" "lib" "lib/pkgconfig")))))

(define seed (package-of "seed" seed-derivation))
(let ((bootstrap (resolve-module '(gnu packages commencement)))
      (linker (make-ld-wrapper "ld-wrapper" #:binutils seed #:guile seed #:bash seed)))
  (module-set! bootstrap 'guile-final seed)
  (module-set! bootstrap 'canonical-package (const seed))
  (module-set! bootstrap '%final-inputs
               (const `(("ld-wrapper" ,linker) ,@(map (cut list <> seed) '("bash" "coreutils" "gcc" "libc"))))))

;; The rows of ARCHIVES, by hash and by package.
(define archives (make-hash-table))
(for-each (lambda (line)
            (match (string-tokenize line)
              ((hash bytes file . names)
               (for-each (cut hash-set! archives <> (list hash (string->number bytes) file)) (cons hash names)))
              (() #f)))
          (string-split (call-with-input-file archives-file get-string-all) #\newline))

(define (declared-hash p)
  (and=> (content-hash-value (origin-hash (package-source p))) bytevector->base16-string))

(define (archive-of p)
  (and (origin? (package-source p))
       (eq? (origin-method (package-source p)) url-fetch)
       (not (in-seed? p))
       (or (hash-ref archives (declared-hash p)) (hash-ref archives (package-name p)))))

(define (arguments-for-seed p)
  (match (package-name p)
    ;; The seed has no PAM.
    ("shadow" (substitute-keyword-arguments (package-arguments p)
                ((#:configure-flags flags) `(delete "--with-libpam" ,flags))))
    ;; Its perl finds modules by PERL5LIB, which the `perl -T` of these tests ignores.
    ("coreutils" (cons* #:make-flags ''("XFAIL_TESTS=tests/rm/fail-eperm.xpl tests/misc/pwd-long.sh")
                        (package-arguments p)))
    (_ (package-arguments p))))

(define offline
  (package-mapping
   (lambda (p)
     (match (archive-of p)
       (#f (package-of (package-name p) few-tools))
       ((digest _ file)
        (package
          (inherit p) (replacement #f)
          (arguments (arguments-for-seed p))
          (source (origin
                    (inherit (package-source p))
                    (uri (string-append url "/" digest))
                    (file-name (if (equal? digest (declared-hash p)) (origin-actual-file-name (package-source p)) file))
                    (hash (content-hash (base16-string->bytevector digest) sha256))))))))
   (negate archive-of)))

(define (named name) (offline (specification->package name)))

;; acl, with a replacement of attr grafted onto it. Guix builds both first, to learn their references.
(define (graft)
  (let* ((attr (named "attr"))
         (fixed (package (inherit attr) (arguments (cons* #:tests? #f (package-arguments attr)))))
         (acl (named "acl")))
    (package-derivation store
                        (package
                          (inherit acl)
                          (inputs (modify-inputs (package-inputs acl)
                                    (replace "attr" (package (inherit attr) (replacement fixed))))))
                        #:graft? #t)))

;; The hooks and locales of a profile need packages that the seed lacks.
(define (profile)
  (run-with-store store
    (profile-derivation (packages->manifest (map named '("acl" "attr"))) #:hooks '() #:locales? #f)
    #:guile-for-build seed-derivation))

(define (derive name)
  (match name
    ("graft" (graft))
    ("profile" (profile))
    (_ (package-derivation store (named name)))))

(define has-all-inputs?
  (mlambdaq (p)
    (and (archive-of p)
         (eq? (package-build-system p) gnu-build-system)
         (every (match-lambda ((_ (? package? input) . _) (or (in-seed? input) (has-all-inputs? input))) (_ #t))
                (package-direct-inputs p)))))

(define (downloads drv)
  "The rows of the archives that DRV needs, with #f for each other download."
  (map (lambda (download)
         (match (derivation-outputs download)
           (((_ . output))
            (and (string-contains (or (assoc-ref (derivation-builder-environment-vars download) "url") "") url)
                 (hash-ref archives (bytevector->base16-string (derivation-output-hash output)))))))
       (filter fixed-output-derivation? (map derivation-input-derivation (derivation-prerequisites drv)))))

(define (draw key count bytes)
  "Print the first COUNT packages, in an order that KEY decides, whose archives have at most BYTES with those of their inputs."
  (define (rank name) (bytevector->base16-string (sha256-of (string->utf8 (string-append key " " name)))))
  (define names
    (fold-packages (lambda (p names)
                     (if (and (has-all-inputs? p) (supported-package? p) (<= (cadr (archive-of p)) bytes))
                         (lset-adjoin string=? names (package-full-name p))
                         names))
                   '()))
  (format (current-error-port) "~a packages have their archives and inputs~%" (length names))
  (let next ((names (sort names (lambda (a b) (string<? (rank a) (rank b))))) (count count))
    (unless (or (zero? count) (null? names))
      (let* ((rows (false-if-exception (downloads (derive (car names)))))
             (fits? (and rows (every identity rows) (<= (apply + (map cadr rows)) bytes))))
        (when fits? (format #t "~a ~a~%" (car names) (string-join (map car rows))))
        (next (cdr names) (if fits? (- count 1) count))))))

(parameterize ((%graft? #f) (%guile-for-build seed-derivation))
  (match (cons command operands)
    (("derive" . names)
     (for-each (lambda (name) (format #t "~a ~a~%" name (derivation-file-name (derive name)))) names))
    (("draw" key count bytes) (draw key (string->number count) (string->number bytes)))))
