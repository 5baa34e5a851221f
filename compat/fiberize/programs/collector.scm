;; Guile's collector stops all threads with signals, and then wakes its markers. Meanwhile pairs of
;; threads allocate, and take turns through condition variables of their own.
;;
;; Guile 3.0.8 can crash, also on threads, if it collects while a thread starts or ends.
(use-modules (ice-9 atomic) (ice-9 threads) (srfi srfi-1))

(define (wait-until ready?) (while (not (ready?)) (usleep 2000)))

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
  (define (start side)
    (define state (make-atomic-box 'new))
    (begin-thread
      (atomic-box-set! state 'started)
      (wait-until (lambda () (atomic-box-ref may-work)))
      (atomic-box-set! state (work side))
      (while #t (sleep 3600)))
    state)
  (map start '(0 1)))

(define may-work (make-atomic-box #f))
(gc-disable)
(define states (append-map start-pair (iota 32)))
(wait-until (lambda () (not (memq 'new (map atomic-box-ref states)))))
(gc-enable)
(atomic-box-set! may-work #t)
(wait-until (lambda () (gc) (every number? (map atomic-box-ref states))))
(format #t "~a\n" (fold + 0 (map atomic-box-ref states)))
