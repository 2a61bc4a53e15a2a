package e2e

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strconv"
	"time"
)

const (
	downloadPort = agentPort + 2
	// A download's sender sends a piece in each interval: 2 MB a second.
	downloadPiece, downloadInterval = 1 << 15, 16 * time.Millisecond
)

// serveDownloads sends as many bytes as each client asks for by 4 bytes, and then their SHA-256.
func serveDownloads() error {
	l, err := net.Listen("tcp", ":"+strconv.Itoa(downloadPort))
	if err != nil {
		return err
	}
	go serve(l, func(c net.Conn) {
		var size [4]byte
		if _, err := io.ReadFull(c, size[:]); err != nil {
			return
		}
		h := sha256.New()
		data := io.LimitReader(rand.NewChaCha8([32]byte{size[3]}), int64(binary.BigEndian.Uint32(size[:])))
		tick := time.NewTicker(downloadInterval)
		defer tick.Stop()
		for range tick.C {
			n, err := io.CopyN(io.MultiWriter(c, h), data, downloadPiece)
			if n < downloadPiece || err != nil {
				break
			}
		}
		_, _ = c.Write(h.Sum(nil))
	})
	return nil
}

// download receives n bytes from an agent and checks them. It returns the longest time in which
// nothing arrived.
func download(from string, n int) (silence time.Duration, err error) {
	c, err := net.DialTimeout("tcp", withPort(from, downloadPort), dialPatience)
	if err != nil {
		return 0, err
	}
	defer c.Close()
	if _, err := c.Write(binary.BigEndian.AppendUint32(nil, uint32(n))); err != nil {
		return 0, err
	}
	h, got, buf := sha256.New(), 0, make([]byte, 1<<16)
	for last := time.Now(); got < n; {
		_ = c.SetReadDeadline(time.Now().Add(exchangePatience))
		m, err := c.Read(buf[:min(len(buf), n-got)])
		if err != nil {
			return silence, fmt.Errorf("after %d of %d bytes: %w", got, n, err)
		}
		silence, last = max(silence, time.Since(last)), time.Now()
		h.Write(buf[:m])
		got += m
	}
	var sum [sha256.Size]byte
	if _, err := io.ReadFull(c, sum[:]); err != nil {
		return silence, err
	}
	if string(h.Sum(nil)) != string(sum[:]) {
		return silence, fmt.Errorf("%d bytes arrived damaged", n)
	}
	return silence, nil
}
