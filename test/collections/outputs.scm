;; guix repl -- outputs.scm DERIVATION...: prints a line for each output of the derivations and of all below them:
;; `DERIVATION PATH`, and if the path is valid, its NAR hash and its references.
(use-modules (guix) (guix base32) (srfi srfi-1))
(with-store store
  (for-each
   (lambda (file)
     (for-each (lambda (path)
                 (let ((info (and (valid-path? store path) (query-path-info store path))))
                   (format #t "~a ~a ~a~%" file path
                           (if info
                               (string-join (cons (bytevector->nix-base32-string (path-info-hash info))
                                                  (map basename (path-info-references info))))
                               ""))))
               (map cdr (derivation->output-paths (read-derivation-from-file file)))))
   (filter derivation-path? (requisites store (cdr (command-line))))))
