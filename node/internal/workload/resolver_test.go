package workload

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox"
	"github.com/ovnd/ovnd/node/internal/subsystem"
)

// TestMachineNames: containers without the node's resolver also start on a machine that has
// no resolv.conf.
func TestMachineNames(t *testing.T) {
	path := filepath.Join(t.TempDir(), "resolv.conf")
	withServer := &model.Task{DNS: []string{"192.0.2.5"}}
	if got, err := hostResolvConf(path, &model.Task{}); got != nil || err != nil {
		t.Errorf("without a file: %q, %v", got, err)
	}
	if got, err := hostResolvConf(path, withServer); string(got) != "nameserver 192.0.2.5\n" || err != nil {
		t.Errorf("without a file, with a name server: %q, %v", got, err)
	}
	const file = "# kept\nnameserver 192.0.2.1\n"
	if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := hostResolvConf(path, &model.Task{}); string(got) != file || err != nil {
		t.Errorf("%q, %v", got, err)
	}
}

// A container whose networks change gets a new resolver, even if the old one is slow to stop.
func TestRenewSlowResolver(t *testing.T) {
	rec := serviceRecord()
	rec.Task.Stored = true
	task := addTask(joinedRunner(t), rec)
	udp, udpErr := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	tcp, tcpErr := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err := errors.Join(udpErr, tcpErr); err != nil {
		t.Fatal(err)
	}
	defer udp.Close()
	defer tcp.Close()
	task.mu.Lock()
	defer task.mu.Unlock()
	sockets := new(sandbox.Resolver)
	sockets.UDP, udpErr = udp.File()
	sockets.TCP, tcpErr = tcp.File()
	slow := subsystem.Start(t.Context(), "slow", func(context.Context) error { <-t.Context().Done(); return nil })
	task.net.resolver = taskResolver{server: slow, sockets: sockets}
	defer task.net.resolver.close()
	if err := errors.Join(udpErr, tcpErr, task.net.renewResolver()); err != nil {
		t.Fatal(err)
	}
	client := dns.Client{Timeout: time.Minute}
	answer, _, err := client.Exchange(new(dns.Msg).SetQuestion("localhost.", dns.TypeA), udp.LocalAddr().String())
	if err != nil || len(answer.Answer) != 1 {
		t.Errorf("the answer for localhost is %v, error %v, want one address", answer, err)
	}
}
