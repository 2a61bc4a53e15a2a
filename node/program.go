package node

import (
	"context"
	"time"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/budget/allowance"
	"github.com/ovnd/ovnd/internal/startmem"
)

// memoryForCache is the least memory with which the whole program is worth keeping in the page cache.
const memoryForCache = 2 << 30

// tendProgram unmaps the parts of the program that only the start has needed, and makes later commands and shims start sooner.
func (n *Node) tendProgram(ctx context.Context) error {
	// The first requests would have to load the pages again, and the command that has started the node may run for a while.
	for _, delay := range []time.Duration{time.Second, 10 * time.Second, 2 * time.Minute} {
		if !backoff.Sleep(ctx, delay) {
			break
		}
		if err := startmem.ReleaseProgram(); err != nil {
			n.log.Debug("cannot release the memory that only the start needed", "error", err)
			break
		}
		if allowance.Memory() < memoryForCache {
			n.log.Debug("too little memory to cache the program in huge pages")
			break
		}
		err := startmem.CacheProgram(ctx)
		if err == nil {
			n.log.Debug("the program is cached in huge pages")
			break
		}
		n.log.Debug("cannot cache the program in huge pages", "error", err)
	}
	return nil
}
