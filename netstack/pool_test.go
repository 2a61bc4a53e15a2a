package netstack

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestPoolKeepsSomeWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPool(new(sync.WaitGroup))
		defer p.close()
		for range 2 {
			for range 2 * maxIdleWorkers {
				p.start(jobFunc(func() { time.Sleep(time.Second) }))
				time.Sleep(time.Millisecond)
			}
			prints(t, "idle workers during the jobs", "0", p.idle.Load())
			time.Sleep(time.Minute)
			prints(t, "idle workers", fmt.Sprint(maxIdleWorkers), p.idle.Load())
		}
	})
}
