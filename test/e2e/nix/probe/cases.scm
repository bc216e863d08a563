;; Prints the derivations of cases.json, for Guix. cases.nix makes the same for Nix.
(use-modules (guix store) (guix derivations) (guix base16) (json))

(define (file name) (string-append (cadr (command-line)) "/" name))

(with-store store
  (define (source name from) (cons name (add-to-store store name #t "sha256" (file from))))
  (define inputs
    (map source '("tools" "left" "right" "first" "second") '("tools" "tree" "tree" "tree/small" "tree/small")))
  (define (make one)
    (define (field name) (assoc-ref one name))
    (apply derivation store (field "name") (string-append (cdar inputs) "/bin/" (field "builder"))
           (vector->list (field "args"))
           #:sources (map cdr inputs) #:env-vars (append inputs (field "env"))
           (if (string-null? (field "sha256"))
               '()
               (list #:hash-algo 'sha256 #:hash (base16-string->bytevector (field "sha256"))))))
  (for-each (lambda (one) (format #t "~a~%" (derivation-file-name (make one))))
            (vector->list (call-with-input-file (file "cases.json") json->scm))))
