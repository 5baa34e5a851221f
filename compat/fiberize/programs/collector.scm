;; Guile's collector stops all threads with signals, and then wakes its markers. Meanwhile pairs of
;; threads allocate, and take turns through condition variables of their own.
(use-modules (ice-9 threads) (srfi srfi-1))

(define (start-pair _)
  (define mutex (make-mutex))
  (define turn-changed (make-condition-variable))
  (define turns 0)
  (define (work side)
    (do ((round 0 (+ round 1))
         (sum 0 (+ sum (fold + 0 (iota 50)))))
        ((= round 400) sum)
      (with-mutex mutex
        (while (not (= (modulo turns 2) side))
          (wait-condition-variable turn-changed mutex))
        (set! turns (+ turns 1))
        (signal-condition-variable turn-changed))))
  (list (begin-thread (work 0)) (begin-thread (work 1))))

(define threads (append-map start-pair (iota 32)))
(while (not (every thread-exited? threads))
  (gc)
  (usleep 2000))
(format #t "~a\n" (fold + 0 (map join-thread threads)))
