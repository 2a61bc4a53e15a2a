package tun

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"
	wgtun "golang.zx2c4.com/wireguard/tun"

	"github.com/ovnd/ovnd/dataplane/internal/calltest"
	"github.com/ovnd/ovnd/dataplane/pkt"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

func TestMain(m *testing.M) { lab.Main(m) }

// createOnHost creates a TUN device on a host of its own.
func createOnHost(t *testing.T, mtu, queues int) (*lab.Host, []*os.File) {
	t.Helper()
	h := lab.New(t).Host("a")
	var files []*os.File
	if err := h.Do(func() (err error) {
		files, err = Create("eth0", mtu, queues)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { closeAll(files) })
	return h, files
}

func TestCreate(t *testing.T) {
	for _, queues := range []int{1, 4} {
		h, files := createOnHost(t, 1450, queues)
		link, err := h.Netlink().LinkByName("eth0")
		if err != nil {
			t.Fatal(err)
		}
		if a := link.Attrs(); a.MTU != 1450 || int(a.GSOMaxSize) != GSOMaxSize(1450) || a.TxQLen != queueLen || len(files) != queues {
			t.Errorf("MTU %d, gso_max_size %d, queue length %d, %d files", a.MTU, a.GSOMaxSize, a.TxQLen, len(files))
		}
		for _, f := range files {
			flags, err := f.SyscallConn()
			if err != nil {
				t.Fatal(err)
			}
			_ = flags.Control(func(fd uintptr) {
				if fl, err := unix.FcntlInt(fd, unix.F_GETFL, 0); err != nil || fl&unix.O_NONBLOCK != 0 {
					t.Errorf("file flags are %#x, error %v: the runtime would poll the file", fl, err)
				}
			})
		}
	}
}

func TestCreateLeavesNoGoroutine(t *testing.T) {
	h := lab.New(t).Host("a")
	opts := goleak.IgnoreCurrent()
	if err := h.Do(func() error {
		files, err := Create("eth0", 1450, 2)
		closeAll(files)
		return err
	}); err != nil {
		t.Fatal(err)
	}
	goleak.VerifyNone(t, opts)
}

// A racedDevice is a device whose listener noticed the close before it was woken.
type racedDevice struct {
	wgtun.Device
	events chan wgtun.Event
	err    error
}

func (d *racedDevice) Events() <-chan wgtun.Event { return d.events }

func (d *racedDevice) Close() error {
	close(d.events)
	return d.err
}

// closeDevice does not fail if the listener did not need to be woken.
func TestCloseRacedDevice(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	r.Close()
	_, broken := w.Write([]byte{0})
	w.Close()
	_, closed := w.Write([]byte{0})
	other := errors.New("another")
	for _, tc := range []struct{ err, want error }{{broken, nil}, {closed, nil}, {other, other}, {nil, nil}} {
		dev := &racedDevice{events: make(chan wgtun.Event), err: tc.err}
		if got := closeDevice(dev); !errors.Is(got, tc.want) {
			t.Errorf("Close of a device with error %v: %v", tc.err, got)
		}
	}
}

// A super-packet of gso_max_size fits one send on plain and encrypted networks.
func TestGSOMaxSize(t *testing.T) {
	for _, mtu := range []int{576, 1280, 1404, encap.DefaultEncryptedMTU, encap.DefaultMTU, 8924, 8950, encap.MaxMTU} {
		size := GSOMaxSize(mtu)
		mss := mtu - 52
		segments := (size - maxTCPHeader) / mss
		if size > 65536 || size < mtu {
			t.Errorf("MTU %d: invalid gso_max_size %d", mtu, size)
		}
		if segments > encap.MaxSegments {
			t.Errorf("MTU %d: %d segments do not fit one send", mtu, segments)
		}
		if bytes := segments * (mtu + encap.SealedOverhead); bytes > encap.MaxSend {
			t.Errorf("MTU %d: %d encrypted segments with %d bytes do not fit one send", mtu, segments, bytes)
		}
	}
}

func TestAdopt(t *testing.T) {
	h, files := createOnHost(t, 1450, 1)
	dup, err := Duplicate(files[0])
	if err != nil {
		t.Fatal(err)
	}
	q, err := Adopt(dup)
	if err != nil {
		t.Fatal(err)
	}
	defer q.Close()
	if _, err := dup.Stat(); !errors.Is(err, os.ErrClosed) {
		t.Errorf("the file is still open: %v", err)
	}
	buf := make([]byte, 1<<17)
	if _, err := q.Read(buf); !errors.Is(err, unix.EAGAIN) {
		t.Errorf("Read of an empty queue: %v, want EAGAIN", err)
	}
	packet := make([]byte, 10+28)
	packet[10] = 0x45
	if err := q.Write(packet); !errors.Is(err, unix.EIO) {
		t.Errorf("Write to a device that is down: %v, want EIO", err)
	}
	h.Up("eth0")
	if err := q.Write(packet); err != nil {
		t.Errorf("Write: %v", err)
	}
	packet[1] = 99 // unknown GSO type
	if err := q.Write(packet); !errors.Is(err, unix.EINVAL) {
		t.Errorf("Write with wrong metadata: %v, want EINVAL", err)
	}

	null, err := os.Open(os.DevNull)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Adopt(null); err == nil || !strings.Contains(err.Error(), "not a TUN") {
		t.Errorf("Adopt of %s: %v, want an error", os.DevNull, err)
	}
}

func TestCreateRefuses(t *testing.T) {
	createOnHost(t, 1450, 1)
	for _, tt := range []struct {
		name   string
		queues int
		want   string
	}{
		{"eth1", 0, "queues"},
		{"a-name-that-is-too-long", 1, "name"},
	} {
		if _, err := Create(tt.name, 1450, tt.queues); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("Create(%q, %d queues): %v, want an error", tt.name, tt.queues, err)
		}
	}
}

// The kernel accepts the super-packet, or refuses it for the reason that
// RefusesSuperPackets looks for.
func TestRefusesSuperPackets(t *testing.T) {
	if err := lab.New(t).Host("a").Do(func() error {
		refuses, err := RefusesSuperPackets()
		t.Logf("refuses super-packets: %v", refuses)
		return err
	}); err != nil {
		t.Error(err)
	}
}

func TestTAPAnswersARP(t *testing.T) {
	h, mac := lab.New(t).Host("a"), encap.MAC{2, 1, 2, 3, 4, 5}
	var files []*os.File
	if err := h.Do(func() (err error) {
		files, err = CreateTAP("eth0", mac, 1400, 2)
		if _, err := CreateTAP("eth0", mac, 1400, 2); !errors.Is(err, unix.EBUSY) {
			t.Errorf("a second device with the name: %v", err)
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	files[1].Close()
	offloads, _ := h.Offloads("eth0")
	if link, _ := h.Netlink().LinkByName("eth0"); link.Attrs().MTU != 1400 || link.Attrs().TxQLen != queueLen || !slices.Contains(offloads, "tso") {
		t.Errorf("attributes %+v, offloads %q", link.Attrs(), offloads)
	}
	q, err := Adopt(files[0])
	if err != nil {
		t.Fatal(err)
	}
	defer q.Close()
	if !q.Ethernet() || q.MAC() != mac || lab.KernelSince(6, 2) && !q.USO() {
		t.Errorf("queue %+v", q)
	}

	header, request := make([]byte, pkt.MetaLen+encap.EthernetHeaderLen), make([]byte, encap.ARPLen)
	encap.PutEthernet(header[pkt.MetaLen:], encap.BroadcastMAC, encap.MAC{2}, encap.EtherTypeARP)
	encap.PutARPRequest(request, encap.MAC{2}, netip.MustParseAddr("10.0.0.3"), netip.MustParseAddr("10.0.0.2"))
	pieces := []unix.Iovec{pkt.Piece(header), pkt.Piece(request)}
	if err := q.Writev(pieces); !errors.Is(err, unix.EIO) {
		t.Errorf("Writev to a device that is down: %v, want EIO", err)
	}
	h.Addr("eth0", "10.0.0.2/24")
	h.Up("eth0")
	eventually.True(t, "the kernel answers", func() bool {
		buf := make([]byte, 2000)
		n, _ := q.Read(buf)
		answer, _ := encap.ParseARP(buf[min(n, len(header)):n])
		return q.Writev(pieces) == nil && answer.SenderMAC == mac
	})
}

func TestCreateNamesTheRemedy(t *testing.T) {
	calltest.ChecksDescriptors(t)
	for _, c := range []struct {
		call, flag uint32
		errno      unix.Errno
		want       string
	}{
		{unix.SYS_OPENAT, 0, unix.ENOENT, "modprobe tun"},
		{unix.SYS_OPENAT, 0, unix.EACCES, "mode 0666"},
		{unix.SYS_IOCTL, 0, unix.EPERM, "CAP_NET_ADMIN"},
		{unix.SYS_IOCTL, unix.TUNSETOFFLOAD, unix.EINVAL, "offloads"},
	} {
		t.Run(c.want, func(t *testing.T) {
			lab.FailCall(t, c.call, c.flag, c.errno)
			_, tunErr := RefusesSuperPackets()
			_, tapErr := CreateTAP("tap0", encap.MAC{2}, 1400, 1)
			if strings.Count(fmt.Sprint(tunErr, tapErr), c.want) != 2 {
				t.Errorf("errors: %v; %v", tunErr, tapErr)
			}
		})
	}
}

func TestErrorsLeaveNoDescriptor(t *testing.T) {
	calltest.WithFewDescriptors(t, func() error {
		files, err := CreateTAP("tap0", encap.MAC{2}, 1400, 2)
		closeAll(files)
		return err
	})
	for _, call := range []uint32{unix.SYS_FCNTL, unix.SYS_SENDTO} {
		calltest.Fails(t, call, func() error { _, err := Create("tun0", 1400, 1); return err })
	}
	for _, call := range []uint32{unix.SYS_FCNTL, unix.SYS_IOCTL} {
		calltest.Fails(t, call, func() error {
			f, _ := os.Open(os.DevNull)
			defer f.Close()
			_, err := Adopt(f)
			return err
		})
	}
	calltest.ChecksDescriptors(t)
	if _, err := CreateTAP("a-name-that-is-too-long", encap.MAC{2}, 1400, 1); err == nil {
		t.Error("a long name was accepted")
	}
	if _, err := RefusesSuperPackets(); err != nil {
		t.Error(err)
	}
}

func TestAdoptNeedsMetadata(t *testing.T) {
	socket, _ := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, 0)
	unix.SetsockoptInt(socket, unix.SOL_PACKET, unix.PACKET_VNET_HDR, 1)
	q, err := Adopt(os.NewFile(uintptr(socket), "socket"))
	if err != nil || !q.Ethernet() || q.USO() {
		t.Fatalf("a packet socket: %+v, %v", q, err)
	}
	q.Close()

	fd, _ := unix.Open(clonePath, unix.O_RDWR|unix.O_CLOEXEC, 0)
	request, _ := unix.NewIfreq("plain0")
	request.SetUint16(unix.IFF_TUN)
	unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
	if _, err := Adopt(os.NewFile(uintptr(fd), "device")); !strings.Contains(fmt.Sprint(err), "without IFF_VNET_HDR") {
		t.Errorf("a device without metadata: %v", err)
	}
}

// This kernel accepts nearly anything, so it does not show that the probe is the packet that others refuse.
func TestProbeIsAValidSuperPacket(t *testing.T) {
	frame := smallLastSegment()
	ip, _ := encap.ParseIP(frame[pkt.MetaLen:])
	if plan, err := pkt.NewPlan(pkt.ParseMeta(frame), ip); err != nil || plan.Count() != 2 || plan.LastLen() >= plan.Len() {
		t.Errorf("plan %+v, error %v", plan, err)
	}
}
