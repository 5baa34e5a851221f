// The same as behind.c. Go cannot interrupt C code, so another thread takes over the run queue.
package main

// #include "hog.h"
import "C"

import (
	"math/rand"
	"os"
	"runtime"
	"strconv"
	"time"
)

func main() {
	runtime.GOMAXPROCS(1)
	trials, _ := strconv.Atoi(os.Args[1])
	computes := map[string]C.int{"computes": 1}[os.Args[2]]
	for ; trials > 0; trials-- {
		C.prepare()
		done := make(chan bool)
		go func() { C.hog(computes); close(done) }()
		for C.has_started() == 0 {
			runtime.Gosched()
		}
		C.release()
		<-done
		time.Sleep(time.Duration(20000+rand.Intn(10000)) * time.Microsecond)
	}
}
