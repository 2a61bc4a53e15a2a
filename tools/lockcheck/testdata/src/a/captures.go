package a

import "sync"

func use(int) {}

func assignedBelow(n int) {
	go func() { use(n) }() // want `a goroutine uses n, which line 9 assigns meanwhile`
	n++
}

func assignedInNextRound(wg *sync.WaitGroup, values []int) {
	var last int
	for _, v := range values {
		last = v
		wg.Go(func() { use(last) }) // want `a goroutine uses last, which line 15 assigns meanwhile`
	}
}

func declaredInLoop(wg *sync.WaitGroup, values []int) {
	for _, v := range values {
		v *= 2
		wg.Go(func() { use(v) })
	}
}

func assignedByGoroutine(wg *sync.WaitGroup) (result int) {
	wg.Go(func() { result = 1 })
	wg.Wait()
	return result
}

func notInGoroutine(n int) {
	defer func() { use(n) }()
	n++
}
