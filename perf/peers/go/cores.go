// The loads that use all cores (see ../../harness/src/load.rs).
package main

import "sync"

const contenders = 64
const producers = 16
const channelCapacity = 64

func tree(leaves uint64) uint64 {
	if leaves <= 1 {
		return leaves
	}
	var left, right uint64
	var both sync.WaitGroup
	both.Add(2)
	go func() {
		left = tree(leaves / 2)
		both.Done()
	}()
	go func() {
		right = tree(leaves - leaves/2)
		both.Done()
	}()
	both.Wait()
	return left + right
}

func spawnTree(count uint64) measured {
	return measure(count, func() {
		if tree(count) != count {
			panic("a wrong sum")
		}
	})
}

// Starts `count` goroutines, and returns the group that waits for them.
func start(count int, work func()) *sync.WaitGroup {
	var all sync.WaitGroup
	all.Add(count)
	for i := 0; i < count; i++ {
		go func() {
			work()
			all.Done()
		}()
	}
	return &all
}

func contendedMutex(count uint64) measured {
	var lock sync.Mutex
	var counter uint64
	return measure(count, func() {
		start(contenders, func() {
			for n := uint64(0); n < count/contenders; n++ {
				lock.Lock()
				counter++
				lock.Unlock()
			}
		}).Wait()
	})
}

func manyToMany(count uint64) measured {
	return measure(count, func() {
		numbers := make(chan uint64, channelCapacity)
		sending := start(producers, func() {
			for n := uint64(0); n < count/producers; n++ {
				numbers <- n
			}
		})
		receiving := start(producers, func() {
			for range numbers {
			}
		})
		sending.Wait()
		close(numbers)
		receiving.Wait()
	})
}
