;;; The build hook through which guix-daemon builds on a mesh.  It replaces
;;; 'guix offload' in a daemon whose GUIX_EXTENSIONS_PATH has this file as
;;; guix/extensions/offload.scm.  See docs/guix.md of mesh.
;;;
;;; The hook talks to a node through 'mesh-serve', in the protocol of Nix's
;;; remote builders with three more commands (guix-commands.ts).  The daemon
;;; cancels a build by killing the hook, which closes that connection.

(define-module (guix extensions offload)
  #:use-module (guix base16)
  #:use-module (guix base32)
  #:use-module (guix config)
  #:use-module (guix derivations)
  #:use-module (guix scripts)
  #:use-module (guix serialization)
  #:use-module (guix store)
  #:use-module (guix store database)
  #:use-module (guix store deduplication)
  #:use-module ((guix build store-copy) #:select (store-info))
  #:use-module ((guix build syscalls) #:select (lock-file))
  #:use-module ((guix build utils)
                #:select (delete-file-recursively find-files mkdir-p))
  #:use-module (ice-9 binary-ports)
  #:use-module (ice-9 exceptions)
  #:use-module (ice-9 match)
  #:use-module (ice-9 popen)
  #:use-module ((ice-9 rdelim) #:select (read-line))
  #:use-module (rnrs bytevectors)
  #:use-module (srfi srfi-1)
  #:use-module (srfi srfi-9)
  #:use-module (srfi srfi-71)
  #:export (guix-offload))

(define %hook-module (current-module))

(define (say template . arguments)
  "Show a line to the user of Guix, without adding it to the build log."
  (format (current-error-port) "mesh: ~a~%"
          (apply format #f template arguments))
  (force-output (current-error-port)))

(define (fail template . arguments)
  (throw 'mesh-error (apply format #f template arguments)))

(define %ended "the connection to the node has ended")

(define (describe error)
  (match (cons (exception-kind error) (exception-args error))
    (('mesh-error text) text)
    (_ (cond ((nar-error? error) %ended)
             ((store-protocol-error? error)
              (store-protocol-error-message error))
             (else
              (string-trim-right
               (call-with-output-string
                 (lambda (port)
                   (print-exception port #f (exception-kind error)
                                    (exception-args error))))))))))

(define (catch-all thunk handler)
  (with-exception-handler handler thunk #:unwind? #t))


;;;
;;; The connection to the node.
;;;

(define %client-magic #x390c9deb)
(define %server-magic #x5452eecb)
;; The node speaks 2.5.  The 6 says that this hook can send derivations.
(define %protocol-version #x206)

(define %commands
  '((valid-paths . 1) (path-infos . 2) (get-archive . 3) (add-archive . 9)
    (offer . 100) (obtain . 101) (build . 102)))

;; The daemon does nothing else while it waits for the answer to an offer.
(define %offer-seconds 15)

(define-record-type <node>
  (make-node input output messages pid)
  node?
  (input node-input)
  (output node-output)
  (messages node-messages)
  (pid node-pid))

(define (start-node-connection)
  (let* ((command (string-tokenize (or (getenv "MESH_SERVE") "")))
         (command (if (null? command) '("mesh-serve") command))
         (program (first command)))
    (unless (if (string-index program #\/)
                (access? program X_OK)
                (search-path (parse-path (getenv "PATH")) program))
      (fail "guix-daemon finds no program ~a; set its variable MESH_SERVE"
            program))
    ;; The daemon would take a line such as "# banner" of SSH for our reply.
    (let* ((messages (tmpfile))
           (input output pids
                  (with-error-to-port messages
                    (lambda () (pipeline (list command))))))
      (setvbuf input 'block 65536)
      (setvbuf output 'block 65536)
      (make-node input output messages (first pids)))))

(define (disconnect node)
  "End the connection after a failure, and show what its program has said."
  (kill (node-pid node) SIGKILL)
  (waitpid (node-pid node))
  (call-with-port (node-messages node)
    (lambda (port)
      (seek port 0 SEEK_SET)
      (do ((line (read-line port) (read-line port)))
          ((eof-object? line))
        (say "~a" line))))
  (close-port (node-input node))
  (false-if-exception (close-port (node-output node))))

(define (call-with-connection thunk)
  "Call THUNK, and report a broken pipe as the end of the connection."
  (catch 'system-error thunk
    (lambda error
      (if (= (system-error-errno error) EPIPE)
          (fail %ended)
          (apply throw error)))))

(define (send node . fields)
  (let ((port (node-output node)))
    (call-with-connection
     (lambda ()
       (for-each (match-lambda
                   ((? symbol? name)
                    (write-long-long (assq-ref %commands name) port))
                   ((? integer? number) (write-long-long number port))
                   ((? string? text) (write-string text port))
                   ((? bytevector? bytes) (write-bytevector bytes port))
                   ((? list? texts) (write-string-list texts port)))
                 fields)
       (force-output port)))))

(define (receive-number node) (read-long-long (node-input node)))
(define (receive-text node) (read-maybe-utf8-string (node-input node)))
(define (receive-texts node) (read-string-list (node-input node)))

(define (receive-bytes node)
  (let* ((size   (receive-number node))
         (padded (* 8 (ceiling-quotient size 8)))
         (bytes  (get-bytevector-n (node-input node) padded))
         (result (make-bytevector size)))
    (unless (and (bytevector? bytes) (= padded (bytevector-length bytes)))
      (fail %ended))
    (bytevector-copy! bytes 0 result 0 size)
    result))

(define (await-response node)
  (let ((deadline (+ (current-time) %offer-seconds)))
    ;; 'select' also returns early after a signal or a garbage collection.
    (while (null? (first (select (list (node-input node)) '() '() 1)))
      (when (>= (current-time) deadline)
        (fail "the node has not responded for ~a s" %offer-seconds)))))

(define (greet node)
  (send node %client-magic %protocol-version)
  (await-response node)
  (unless (= (receive-number node) %server-magic)
    (fail "MESH_SERVE names a program that does not speak the node's protocol"))
  (receive-number node))

(define (file-bytes file)
  (call-with-input-file file get-bytevector-all #:binary #t))


;;;
;;; Locks that all hooks of this machine share.
;;;

(define (open-lock name)
  (let ((directory (string-append %state-directory "/offload/mesh")))
    (mkdir-p directory)
    (open (string-append directory "/" name)
          (logior O_RDWR O_CREAT O_CLOEXEC) #o600)))

(define (builds-at-once)
  ;; Each build takes a process here, and descriptors of the daemon, whose
  ;; 'select' handles only 1,024.
  (match (string->number (or (getenv "MESH_GUIX_JOBS") "64"))
    ((and (? exact-integer?) (? (lambda (n) (<= 1 n 200)) count)) count)
    (_ (fail "MESH_GUIX_JOBS=~a: expected a number from 1 to 200"
             (getenv "MESH_GUIX_JOBS")))))

(define (take-slot)
  "Return a port whose closing frees the slot, or #f if all are taken."
  (any (lambda (number)
         (let ((port (open-lock (number->string number))))
           (catch 'system-error
             (lambda ()
               (flock port (logior LOCK_EX LOCK_NB))
               ;; Keep the garbage collector from closing it.
               (set-port-revealed! port 1)
               port)
             (lambda error
               (close-port port)
               (if (= (system-error-errno error) EWOULDBLOCK)
                   #f
                   (apply throw error))))))
       (iota (builds-at-once))))


;;;
;;; Inputs.
;;;

(define (direct-inputs drv)
  (define (read-file file read-input)
    (call-with-input-file file
      (lambda (port) (read-derivation port read-input))))

  ;; By default, Guix would read the whole graph.
  (let ((drv (read-file drv (lambda (input) (read-file input (const #f))))))
    (delete-duplicates
     (append (derivation-sources drv)
             (append-map derivation-input-output-paths
                         (derivation-inputs drv))))))

(define (missing-in-mesh node items)
  (send node 'valid-paths 0 0 items)
  (let ((valid (make-hash-table)))
    (for-each (lambda (item) (hash-set! valid item #t)) (receive-texts node))
    (remove (lambda (item) (hash-ref valid item)) items)))

(define (send-item node store item)
  (define info (query-path-info store item))
  (define size (path-info-nar-size info))
  (define sent 0)
  (define (changed)
    (fail "~a differs from what the store has registered; see 'guix gc --verify=contents'"
          item))
  ;; The node would wait for ever for the rest of a shorter archive.
  (define counted
    (make-custom-binary-output-port
     "archive"
     (lambda (bytes start count)
       (set! sent (+ sent count))
       (when (> sent size) (changed))
       (put-bytevector (node-output node) bytes start count)
       count)
     #f #f #f))

  (say "sending ~a" item)
  (send node 'add-archive item (or (path-info-deriver info) "")
        (bytevector->base16-string (path-info-hash info))
        (path-info-references info) 0 size 0 '() "")
  (call-with-connection
   (lambda ()
     (write-file item counted)
     (force-output counted)))
  (unless (= sent size) (changed))
  (send node)
  (receive-number node))

(define (send-inputs node store inputs)
  (let ((missing (missing-in-mesh node (topologically-sorted store inputs))))
    (unless (null? missing)
      ;; Builds that start together mostly lack the same items.
      (call-with-port (open-lock "upload")
        (lambda (lock)
          (flock lock LOCK_EX)
          (for-each (lambda (item) (send-item node store item))
                    (missing-in-mesh node missing)))))))


;;;
;;; Outputs.
;;;

(define (query-item node item)
  "Return the references of ITEM in the mesh, and the hash of its archive."
  (send node 'path-infos (list item))
  (unless (string=? (receive-text node) item)
    (fail "no node has ~a any more; run the same command again" item))
  (let* ((deriver    (receive-text node))
         (references (receive-texts node))
         (sizes      (list (receive-number node) (receive-number node)))
         (hash       (receive-text node))
         (address    (receive-text node))
         (signatures (receive-texts node))
         (end        (receive-text node)))
    (values references hash)))

;; From a file port, Guix would copy with 'sendfile', which fails on a pipe.
(define (archive-port node)
  (make-custom-binary-input-port
   "archive"
   (lambda (bytes start count)
     (match (get-bytevector-some! (node-input node) bytes start count)
       ((? eof-object?) (fail %ended))
       (count count)))
   #f #f #f))

(define (lock-item item)
  "Take the daemon's lock of ITEM, until the returned port is closed."
  (let ((port (lock-file (string-append item ".lock"))))
    ;; The last holder has written a byte if it has deleted the file.
    (if (zero? (stat:size (stat port)))
        port
        (begin (close-port port) (lock-item item)))))

(define (guix-procedure . names)
  "Return the procedure of Guix that has one of NAMES in this version."
  (or (any (lambda (name) (module-ref %hook-module name #f)) names)
      (fail "the Guix of this daemon lacks '~a'; upgrade it"
            (first names))))

(define (path-id-procedure) (guix-procedure 'valid-path-id 'path-id))

(define (check-guix)
  "Fail now if outputs could not be registered after their build."
  (path-id-procedure)
  (for-each guix-procedure '(dump-file/deduplicate register-items)))

;; Guix's own import demands a signature of the whole archive.
(define (install file item deriver references)
  "Make FILE the valid store item ITEM, whose lock is held."
  (define (delete-if-present file)
    (when (false-if-exception (lstat file))
      (for-each (lambda (directory) (chmod directory #o700))
                (find-files file
                            (lambda (_ status)
                              (eq? 'directory (stat:type status)))
                            #:directories? #t))
      (delete-file-recursively file)))

  (with-database %default-database-file db
    (unless ((path-id-procedure) db item)
      (delete-if-present item)
      (rename-file file item)
      (register-items db (list (store-info item deriver references))
                      #:log-port (%make-void-port "w"))))
  (delete-if-present file))

(define (receive-outputs node store drv outputs)
  (define temporary
    (format #f "~a/guix-mesh-~a-~a" (%store-prefix) (getpid) (current-time)))

  (define (receive item)
    ;; The mesh's copy of an input may have other references than ours, so an
    ;; output can refer to an item that this store lacks.
    (add-temp-root store item)
    (unless (valid-path? store item)
      (let ((references hash (query-item node item))
            (output? (member item outputs)))
        (for-each receive (delete item references))
        (say "receiving ~a" item)
        (send node 'get-archive item)
        (restore-file (archive-port node) temporary
                      #:dump-file dump-file/deduplicate)
        (let* ((digest size (nar-sha256 temporary))
               (actual (string-append "sha256:"
                                      (bytevector->nix-base32-string digest))))
          (unless (string=? actual hash)
            (fail "~a has the hash ~a here, but ~a in the mesh; guix-daemon needs a UTF-8 locale"
                  item actual hash)))
        ;; The daemon holds the locks of the outputs.
        (if output?
            (install temporary item drv references)
            (call-with-port (lock-item item)
              (lambda (lock) (install temporary item #f references)))))))

  (add-temp-root store temporary)
  (for-each receive outputs))


;;;
;;; Builds.
;;;

;; What the hook's exit status means to the daemon.  It may cache a failure of
;; the builder, but no other.
(define %hook-failed 1)
(define %builder-failed 100)
(define %timed-out 101)

(define %log-descriptor 4)

(define (await-log-read)
  "Wait until the daemon has read the log: it drops the rest when we exit."
  (false-if-exception
   (call-with-port (open (format #f "/proc/self/fd/~a" %log-descriptor)
                         (logior O_RDONLY O_NONBLOCK))
     (lambda (pipe)
       (let ((daemon (getppid)))
         (while (and (char-ready? pipe) (= daemon (getppid)))
           (usleep 10000)))))))

(define (build node drv inputs limits)
  "Build DRV, pass on its log, and return the hook's exit status.  LIMITS has
the seconds of silence and of the whole build."
  ;; A copy, since the garbage collector closes ports, and that ends the build.
  (define log (fdopen (dup %log-descriptor) "w0"))

  (apply send node 'build drv (file-bytes drv) inputs limits)
  (let loop ()
    (match (receive-text node)
      ("log" (put-bytevector log (receive-bytes node)) (loop))
      ("notice" (say "~a" (receive-text node)) (loop))
      ("started"
       (format (current-error-port) "@ build-remote ~a ~a~%"
               drv (receive-text node))
       (force-output (current-error-port))
       (loop))
      ("built" (await-log-read) 0)
      (end
       (await-log-read)
       (say "~a: ~a" drv (receive-text node))
       (match end
         ("failed" %builder-failed)
         ("timed-out" %timed-out)
         (_ %hook-failed))))))

(define (offload node drv outputs limits derivations?)
  "Make OUTPUTS of DRV valid, and return the hook's exit status.  DERIVATIONS?
says that the mesh takes no input without a proof, and builds those it lacks."
  (with-store store
    (send node 'obtain outputs)
    (let ((status (if (= 1 (receive-number node))
                      0
                      (let ((inputs (direct-inputs drv)))
                        (send-inputs node store
                                     (if derivations? (cons drv inputs) inputs))
                        (build node drv inputs limits)))))
      (when (zero? status)
        (receive-outputs node store drv outputs))
      status)))

(define (reply word)
  (format #t "# ~a~%" word)
  (force-output))

(define (accept node drv limits derivations?)
  (reply "accept")
  ;; The first line lists the inputs together with the sources of all their
  ;; derivations, which the mesh does not need.
  (read-line)
  (let ((outputs (string-tokenize (read-line))))
    (primitive-exit
     (catch-all (lambda () (offload node drv outputs limits derivations?))
                (lambda (error)
                  (disconnect node)
                  (say "~a: ~a" drv (describe error))
                  %hook-failed)))))

;; After a failure to reach the node, offers are declined for this long.
(define %pause-seconds 60)

(define (serve-offers limits)
  "Answer the daemon's offers until one is accepted; a new hook gets the next."
  (define node #f)
  (define slot #f)
  (define paused-until 0)
  (define last-reason #f)

  (define (report what reason)
    ;; The daemon repeats an offer whenever a local build ends.
    (unless (equal? reason last-reason)
      (say "~a: ~a" what reason))
    (set! last-reason reason))

  (define (decline reason)
    (report "not offloading" reason)
    "decline")

  (define (ask drv)
    (unless node
      (check-guix)
      (set! node (start-node-connection))
      (greet node))
    (send node 'offer drv (file-bytes drv))
    (await-response node)
    (match (receive-text node)
      ("" "accept")
      ("send the derivations" "prove")
      ((? (lambda (reason) (string-prefix? "for now, " reason)) reason)
       (report "waiting" reason)
       "postpone")
      (reason (decline reason))))

  (define (decide drv)
    (catch-all
     (lambda ()
       (unless slot (set! slot (take-slot)))
       (if slot (ask drv) "postpone"))
     (lambda (error)
       (when node (disconnect node))
       (set! node #f)
       (set! paused-until (+ (current-time) %pause-seconds))
       (decline (describe error)))))

  (let loop ()
    (match (read-line)
      ((? eof-object?) #t)
      ((= string-tokenize (can-build-locally system drv features ...))
       (match (if (< (current-time) paused-until) "decline" (decide drv))
         ("accept" (accept node drv limits #f))
         ("prove" (accept node drv limits #t))
         (word
          (when slot (close-port slot))
          (set! slot #f)
          (reply word)
          (loop)))))))

(define-command (guix-offload . arguments)
  (category plumbing)
  (synopsis "build on a mesh; guix-daemon runs this command")

  ;; Guile converts file names by the locale, and a daemon may have none.
  (false-if-exception (setlocale LC_CTYPE "C.UTF-8"))
  (sigaction SIGPIPE SIG_IGN)
  (match arguments
    ((system (= string->number (? integer? max-silent-time))
             trace
             (= string->number (? integer? timeout)))
     (serve-offers (list max-silent-time timeout)))
    ;; 'guix offload test' and the like are about Guix's own build machines.
    (_ (apply (module-ref (resolve-interface '(guix scripts offload))
                          'guix-offload)
              arguments))))
