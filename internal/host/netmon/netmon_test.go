package netmon

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/ovnd/ovnd/internal/lab"
)

// watcherEnv makes this program print the machine's addresses after each change of the network. It begins to watch
// when its input ends.
const watcherEnv = "NETMON_TEST_WATCHER"

// serverEnv makes this program read from a connection to that server, until it fails.
const serverEnv = "NETMON_TEST_SERVER"

func TestMain(m *testing.M) {
	if server := os.Getenv(serverEnv); server != "" {
		if c, err := net.Dial("tcp", server); err == nil {
			_, _ = io.Copy(c, Follow(c))
		}
		return
	}
	if os.Getenv(watcherEnv) == "" {
		lab.Main(m)
	}
	since := Now()
	fmt.Println("looked")
	_, _ = io.Copy(io.Discard, os.Stdin)
	if err := Watch(context.Background(), since, func() { fmt.Println(Addrs(), DefaultAddr()) }); err != nil {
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
	input, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	laptop.Start(cmd)
	w.Close()
	lines := bufio.NewReader(out)
	await := func(want string) {
		t.Helper()
		for line := ""; line != want+"\n"; {
			_ = out.SetReadDeadline(time.Now().Add(time.Minute))
			if line, _ = lines.ReadString('\n'); line == "" {
				t.Fatalf("the watcher never reports %q", want)
			}
		}
	}

	await("looked")
	laptop.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.168.1.1")) // before the watch begins
	input.Close()
	await("[192.168.1.2] 192.168.1.2")
	laptop.Addr("eth0", "192.168.2.2/24")
	await("[192.168.1.2 192.168.2.2] 192.168.1.2")
	router.Down("lan") // the cable is pulled: the addresses stay, without a carrier
	await("[] 192.168.1.2")
}

func TestFollow(t *testing.T) {
	l := lab.New(t)
	laptop, server := l.Host("laptop"), l.Host("server")
	l.Veth(1500, lab.End{Host: laptop, Name: "eth0", Addrs: []string{"192.168.1.2/24"}}, lab.End{Host: server, Name: "lan", Addrs: []string{"192.168.1.1/24"}})
	var ln net.Listener
	if err := server.Do(func() (err error) { ln, err = net.Listen("tcp4", "192.168.1.1:80"); return err }); err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = append(os.Environ(), serverEnv+"=192.168.1.1:80")
	client := laptop.Start(cmd)
	c, err := ln.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	laptop.Addr("eth0", "192.168.2.2/24")
	_ = c.SetDeadline(time.Now().Add(time.Minute))
	c.Write([]byte("x"))
	if _, err := c.Read(make([]byte, 1)); err != nil {
		t.Fatalf("with a further address: %v", err)
	}

	err = laptop.Do(func() error {
		link, _ := netlink.LinkByName("eth0")
		addr, _ := netlink.ParseAddr("192.168.1.2/24")
		return netlink.AddrDel(link, addr)
	})
	if err != nil {
		t.Fatal(err)
	}
	laptop.Route("0.0.0.0/0", "eth0", netip.MustParseAddr("192.168.2.1"))
	for i := range 200 {
		select {
		case <-client.Done():
			return
		case <-time.After(2 * debounce): // changes before the watcher has started are not reported
			laptop.Route(fmt.Sprintf("10.0.%d.0/24", i), "eth0", netip.MustParseAddr("192.168.2.1"))
		}
	}
	t.Error("the connection has outlived its address")
}
