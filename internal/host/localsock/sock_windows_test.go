package localsock

import (
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/windows"
)

func TestClientWithoutSecret(t *testing.T) {
	ln, _ := listen(t)
	served := echo(ln)
	c, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_, _ = io.WriteString(c, "POST /ovnd/down HTTP/1.1\r\nHost: localhost\r\n\r\n")
	if err := <-served; !errors.Is(err, errWrongSecret) {
		t.Errorf("the daemon's read: %v", err)
	}
	if got, _ := io.ReadAll(c); len(got) > 0 {
		t.Errorf("the client got %q", got)
	}
}

func TestDaemonWithoutSecret(t *testing.T) {
	ln, path := listen(t)
	served := echo(ln.(*listener).TCPListener) // another program on the port
	if _, err := Dial(t.Context(), path); !errors.Is(err, errWrongSecret) || !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("Dial: %v", err)
	}
	<-served
}

func TestDirectoryOpenToOthers(t *testing.T) {
	dir := t.TempDir()
	sd, err := windows.SecurityDescriptorFromString("D:P(A;OICI;FA;;;WD)")
	if err != nil {
		t.Fatal(err)
	}
	everyone, _, _ := sd.DACL()
	err = errors.Join(os.WriteFile(filepath.Join(dir, "file"), nil, 0o600),
		windows.SetNamedSecurityInfo(dir, windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION, nil, nil, everyone, nil))
	if err != nil {
		t.Fatal(err)
	}
	if err := PrivateDir(dir); err == nil || !strings.Contains(err.Error(), "open to other users") {
		t.Errorf("PrivateDir: %v", err)
	}
}
