;; Prints three downloads from the server that the command line names: a private, a vanished and a hostile one.
(use-modules (guix store) (guix derivations) (gcrypt hash) (rnrs bytevectors))

(define server (cadr (command-line)))

(with-store store
  (define (download name path mirrors)
    (let ((file (add-text-to-store store "mirrors" (object->string mirrors))))
      (format #t "~a~%"
              (derivation-file-name
               (derivation store name "builtin:download" '()
                           #:hash-algo 'sha256 #:hash (sha256 (string->utf8 (string-append name "\n")))
                           #:sources (list file)
                           #:env-vars `(("url" . ,(object->string (string-append server path)))
                                        ("content-addressed-mirrors" . ,file)))))))
  (download "private" "/private/private" ''())
  (download "vanished" "/gone"
            `(begin
               (use-modules (guix base16))
               (list (lambda (file algo hash) #f)
                     (lambda (file algo hash)
                       (string-append ,server "/" file "/" (symbol->string algo) "/" (bytevector->base16-string hash))))))
  (download "hostile" "/open/hostile" '(begin (mkdir "/tmp/escaped") '())))
