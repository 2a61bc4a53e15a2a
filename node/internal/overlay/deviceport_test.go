package overlay

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/dataplane/tun"
	"github.com/ovnd/ovnd/dataplane/veth"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/guest/guesttest"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestSandboxOnGatewayBridge(t *testing.T) {
	for _, isVeth := range []bool{false, true} {
		n := newNode(t, "a")
		n.o.cfg.HostLoopback = true
		eth := must(n.start().BridgeInterface("eth0", map[netip.Addr]bool{ip("172.18.0.2"): true}))
		prints(t, "addresses", "[172.18.0.3/16] 172.18.0.1 172.18.0.1 127.0.0.1", eth.Addrs, eth.Gateway, n.HostAddr(), n.MachineAddr())
		cfg := dataplane.PortConfig{NetworkID: BridgeID, Name: "box", Addrs: []netip.Addr{eth.Addrs[0].Addr()}, MAC: eth.MAC, MTU: eth.MTU, PID: os.Getpid}
		box := lab.New(t).Host("box")
		check(t, box.Do(func() (err error) {
			if isVeth {
				cfg.Queues = []*os.File{must(veth.Create("eth0", eth.MAC, eth.MTU))}
			} else {
				cfg.Queues, err = tun.CreateTAP("eth0", eth.MAC, eth.MTU, 1)
			}
			return err
		}))
		box.Addr("eth0", eth.Addrs[0].String())
		box.Up("eth0")
		port := must(n.ConnectSandbox(cfg, isVeth, nil))
		server := serve(t, netip.AddrPortFrom(loopback, 0), guesttest.ServeEcho)
		echo(t, func(ctx context.Context, network string, to netip.AddrPort) (c net.Conn, err error) {
			err = box.Do(func() (err error) { c, err = fromMachine(ctx, network, to); return err })
			return c, err
		}, eth.Gateway, server.Port())
		c := must(n.DialTask(t.Context(), "udp", addrPort("127.0.0.1:99"), BridgeID, addrPort("172.18.0.3:53")))
		prints(t, "a local client's address", "172.18.0.1:99", c.LocalAddr())
		c.Close()

		cfg.Queues = nil // a NAT port
		wantError(t, errorOf(n.ConnectSandbox(cfg, isVeth, nil)), "in use by port box")
		prints(t, "ports and sockets", "[box] 1", n.switchHas(), len(n.sockets.at))
		check(t, port.Close())
		prints(t, "after Close", "[] 0", n.switchHas(), len(n.sockets.at))
	}
}

func TestFullGatewayBridge(t *testing.T) {
	m := &Membership{bridge: &bridge{subnet: prefix("172.18.0.0/31")}}
	wantError(t, errorOf(m.BridgeInterface("eth0", nil)), "no address left")
}

// Nobody reads these devices, so the kernel drops what the sandbox sends.
func TestFullDeviceQueueIsCounted(t *testing.T) {
	for _, isVeth := range []bool{false, true} {
		m := &Membership{networks: &networks{drops: new(drops.Counters)}}
		box, mac := lab.New(t).Host("box"), encap.EndpointMAC(ip("10.0.0.1"))
		var queue *os.File
		check(t, box.Do(func() error {
			if isVeth {
				queue = must(veth.Create("eth0", mac, 1500))
				return unix.SetsockoptInt(int(queue.Fd()), unix.SOL_SOCKET, unix.SO_RCVBUF, 0)
			}
			queue = must(tun.CreateTAP("eth0", mac, 1500, 1))[0]
			return netlink.LinkSetTxQLen(must(netlink.LinkByName("eth0")), 1)
		}))
		defer queue.Close()
		box.Addr("eth0", "10.0.0.1/24")
		box.Up("eth0")
		stop := m.watchQueue(dataplane.PortConfig{Queues: []*os.File{queue}, PID: box.Start(exec.Command("sleep", "600")).Pid}, isVeth)
		dropped := func() uint64 {
			box.Do(func() error {
				c := must(net.Dial("udp", "10.0.0.255:9"))
				for range 10 {
					c.Write(make([]byte, 1000))
				}
				return c.Close()
			})
			counts, _ := m.drops.Counts()
			return counts[drops.TaskQueueFull.String()]
		}
		eventually.True(t, fmt.Sprint("drops, with veth: ", isVeth), func() bool { return dropped() > 0 })
		stop()
		last := dropped()
		equal(t, "drops after the end", dropped(), last)
	}
}

func TestDeviceOfEndedSandboxCountsNothing(t *testing.T) {
	counted, closed := new(drops.Counters), must(os.Open(os.DevNull))
	closed.Close()
	watchTUN(counted, closed, -1)()
	watchVeth(counted, closed)()
	equal(t, "drops", counted.Count(drops.TaskQueueFull), 0)
}
