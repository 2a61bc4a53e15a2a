package flowlog

import (
	"sync/atomic"
	"time"

	"github.com/ovnd/ovnd/encap"
)

// A Conn counts the bytes of a connection that does not pass the switch. All methods are safe for concurrent use,
// and do nothing if it is nil.
type Conn struct {
	log   *Log
	key   Key
	bytes atomic.Uint64 // that the log does not have yet
}

// Dialed counts a connection. The result is nil unless the verdict is OK, and the caller must close it. l may be nil.
func (l *Log) Dialed(e Edge, verdict Verdict) *Conn {
	if l == nil {
		return nil
	}
	k := Key{e, verdict}
	l.Add(k, 1, 0)
	if verdict != OK {
		return nil
	}
	c := &Conn{log: l, key: k}
	l.Watch(c)
	return c
}

// Count adds n bytes of either direction.
func (c *Conn) Count(n int) {
	if c != nil && n > 0 {
		c.bytes.Add(uint64(n))
	}
}

// Collect implements [Source].
func (c *Conn) Collect(_ time.Time, silentToo bool) {
	n := c.bytes.Swap(0)
	present := silentToo && c.key.Protocol == encap.ProtocolTCP
	if n > 0 || present {
		c.log.Add(c.key, 0, n)
	}
}

// Close reports the last bytes. It may be called again.
func (c *Conn) Close() {
	if c != nil {
		c.log.Unwatch(c)
		c.Collect(time.Time{}, true)
	}
}
