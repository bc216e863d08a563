;; guix repl -- mention.scm BUSYBOX-DIRECTORY: prints a derivation that is not reproducible, and a user of it.
;; The user's script names that output without a reference to it, as the script of every gexp does.
(use-modules (guix))
(with-store store
  (let* ((bb (add-to-store store "bb" #t "sha256" (cadr (command-line))))
         (busybox (string-append bb "/busybox"))
         (random (derivation store "random" busybox '("sh" "-c" "od -N8 /dev/urandom >$out") #:sources (list bb)))
         (needed (add-text-to-store store "needed" "needed\n"))
         (private (add-text-to-store store "private" "private\n"))
         (script (add-text-to-store store "user-builder"
                                    (format #f "cat ~a ~a ~a >$out || true" (derivation->output-path random) needed private)
                                    (list needed)))
         (user (derivation store "user" busybox (list "sh" script)
                           #:inputs (list (derivation-input random)) #:sources (list bb script))))
    (format #t "~a ~a" (derivation-file-name random) (derivation-file-name user))))
