package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// lookup returns the sorted addresses of a name from the system's resolver, which
// programs use.
func lookup(name string) ([]string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	addrs, err := (&net.Resolver{PreferGo: true}).LookupHost(ctx, name)
	slices.Sort(addrs)
	return addrs, err
}

// secondDialDelay is a little less than a balancer waits for a backend's handshake. Then it dials
// the next backend too, which uses up that one's turn.
const secondDialDelay = 500 * time.Millisecond

// fetched is the result of many requests.
type fetched struct {
	Failed int
	Error  string         // the first error
	Slow   int            // took longer than secondDialDelay
	Who    map[string]int // answers by the value of their line "task: …"
	Sizes  map[int]int    // answers by the size of their body, in bytes
}

// agentProxyEnv is the URL of the proxy that an agent uses for requests.
const agentProxyEnv = "OVND_TEST_AGENT_PROXY"

// fetch sends n requests to a URL from a number of concurrent clients, each over a new
// connection.
func fetch(to string, n, clients int) fetched {
	out := fetched{Who: map[string]int{}, Sizes: map[int]int{}}
	transport := &http.Transport{DisableKeepAlives: true, MaxIdleConns: -1}
	if proxy, err := url.Parse(os.Getenv(agentProxyEnv)); err == nil && proxy.Host != "" {
		transport.Proxy = http.ProxyURL(proxy)
	}
	client := &http.Client{Timeout: 30 * time.Second, Transport: transport}
	var mu sync.Mutex
	var wg sync.WaitGroup
	next := make(chan struct{})
	for range clients {
		wg.Go(func() {
			for range next {
				began := time.Now()
				body, err := get(client, to)
				slow := time.Since(began) > secondDialDelay
				mu.Lock()
				out.add(body, err)
				if slow {
					out.Slow++
				}
				mu.Unlock()
			}
		})
	}
	for range n {
		next <- struct{}{}
	}
	close(next)
	wg.Wait()
	return out
}

func get(client *http.Client, url string) (string, error) {
	resp, err := client.Get(url)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err == nil && resp.StatusCode != http.StatusOK {
		err = fmt.Errorf("status %s", resp.Status)
	}
	return string(body), err
}

func (f *fetched) add(body string, err error) {
	if err != nil {
		f.Failed++
		if f.Error == "" {
			f.Error = err.Error()
		}
		return
	}
	f.Sizes[len(body)]++
	for line := range strings.Lines(body) {
		if who, ok := strings.CutPrefix(line, "task: "); ok {
			f.Who[strings.TrimSpace(who)]++
		}
	}
}
