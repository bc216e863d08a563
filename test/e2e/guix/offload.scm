;; Prints the names and files of derivations whose only tool is the static busybox in $TOOLS.
(use-modules (guix store) (guix derivations))

(with-store store
  (define tools (add-to-store store "tools" #t "sha256" (getenv "TOOLS")))
  (define out derivation->output-path)
  (define* (make name script #:key (inputs '()) (outputs '("out")) (features "") local? (env '()))
    (let ((drv (derivation store name (string-append tools "/busybox") (list "sh" "-euc" script)
                           #:sources (list tools) #:inputs (map derivation-input inputs)
                           #:outputs outputs #:local-build? local?
                           #:env-vars `(("PATH" . ,tools) ("requiredSystemFeatures" . ,features) ,@env))))
      (format #t "~a ~a~%" name (derivation-file-name drv))
      drv))
  (define (above inputs name . options)
    (apply make name (string-append "echo " (string-join (map out inputs)) " > $out")
           #:inputs inputs options))

  (let* ((library (make "library"
                        "echo compiling; mkdir $out $doc; ln -s $PATH $out/tools; echo $out > $doc/manual
                         file=$out/$(printf '\\303\\251'); echo $out > $file; chmod +x $file"
                        #:outputs '("out" "doc")))
         (local (above (list library) "local" #:local? #t))
         (extra (above '() "extra"))
         ;; With --cores=77 it has other contents, and no reference.
         (varying (make "varying"
                        (string-append "if [ $NIX_BUILD_CORES != 77 ]; then echo " (out extra) "; fi > $out")
                        #:inputs (list extra))))
    (above (list local library) "program")
    (make "copy" (string-append "cat " (out varying) " > $out") #:inputs (list varying))
    (make "outless" "pwd > $lib" #:outputs '("lib"))
    (make "json" "echo $PATH > $out" #:env '(("__json" . "{\"unsafeDiscardReferences\":{\"out\":true}}")))
    (make "latin" "echo $word > $out" #:env '(("word" . "caf\xe9")))
    (make "groups" "busybox id -G > $out")
    (make "broken" "seq 30000; echo no such header; exit 3")
    (above '() "odd" #:features "odd")
    (above (list (above '() "damaged" #:local? #t)) "user")
    (for-each (lambda (name) (make name (string-append "echo " name " has begun; sleep 600")))
              '("left" "right" "third"))
    (for-each (lambda (version)
                (let ((script (format #f "echo making ~a; [ ~a != 2 ]; echo > $out" version version)))
                  (above (list (make (string-append "zlib-" version) script)) (string-append "png-" version))))
              '("1" "2" "3"))
    (for-each (lambda (name) (above '() name)) '("shared" "last" "declined" "older"))))
