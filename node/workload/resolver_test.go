package workload

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/ovnd/ovnd/cluster"
)

// TestMachineNames: containers without the node's resolver also start on a machine that has
// no resolv.conf.
func TestMachineNames(t *testing.T) {
	path := filepath.Join(t.TempDir(), "resolv.conf")
	dns := &cluster.Task{DNS: []string{"192.0.2.5"}}
	if got, err := machineNames(path, &cluster.Task{}); got != nil || err != nil {
		t.Errorf("without a file: %q, %v", got, err)
	}
	if got, err := machineNames(path, dns); string(got) != "nameserver 192.0.2.5\n" || err != nil {
		t.Errorf("without a file, with a name server: %q, %v", got, err)
	}
	const file = "# kept\nnameserver 192.0.2.1\n"
	if err := os.WriteFile(path, []byte(file), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := machineNames(path, &cluster.Task{}); string(got) != file || err != nil {
		t.Errorf("%q, %v", got, err)
	}
}
