package netmon

import (
	"bufio"
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/ovnd/ovnd/lab"
)

// watcherEnv makes this program print the machine's addresses after each change of the network.
const watcherEnv = "NETMON_TEST_WATCHER"

func TestMain(m *testing.M) {
	if os.Getenv(watcherEnv) == "" {
		lab.Main(m)
	}
	if err := Watch(context.Background(), func() { fmt.Println(Addrs(), DefaultAddr()) }); err != nil {
		fmt.Println(err)
	}
}

func TestWatch(t *testing.T) {
	l := lab.New(t)
	laptop, router := l.Host("laptop"), l.Host("router")
	l.Veth(1500, lab.End{Host: laptop, Name: "eth0", Addrs: []string{"192.168.1.2/24"}}, lab.End{Host: router, Name: "lan"})
	out, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer out.Close()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env, cmd.Stdout = append(os.Environ(), watcherEnv+"=1"), w
	laptop.Start(cmd)
	w.Close()
	lines := bufio.NewReader(out)
	next := func(within time.Duration) string {
		_ = out.SetReadDeadline(time.Now().Add(within))
		line, _ := lines.ReadString('\n')
		return line
	}
	await := func(want string) {
		t.Helper()
		for line := ""; line != want+"\n"; {
			if line = next(time.Minute); line == "" {
				t.Fatalf("the watcher never reports %q", want)
			}
		}
	}

	// Changes before the watcher has started are not reported.
	for i := 0; next(2*debounce) == ""; i++ {
		if i == 200 {
			t.Fatal("the watcher reports no new route")
		}
		laptop.Route(fmt.Sprintf("10.0.%d.0/24", i), "eth0", netip.MustParseAddr("192.168.1.1"))
	}
	laptop.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.168.1.1"))
	await("[192.168.1.2] 192.168.1.2")
	laptop.Addr("eth0", "192.168.2.2/24")
	await("[192.168.1.2 192.168.2.2] 192.168.1.2")
	router.Down("lan") // the cable is pulled: the addresses stay, without a carrier
	await("[] 192.168.1.2")
}
