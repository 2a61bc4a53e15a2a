package node

import (
	"fmt"
	"os"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	mobylog "github.com/containerd/log"
	prometheus "github.com/grpc-ecosystem/go-grpc-prometheus"
	"github.com/moby/swarmkit/v2/ca"
	"github.com/sirupsen/logrus"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"google.golang.org/grpc/resolver"
	gvisorlog "gvisor.dev/gvisor/pkg/log"
)

func isOurs(function any) bool {
	return strings.HasPrefix(runtime.FuncForPC(reflect.ValueOf(function).Pointer()).Name(), "github.com/ovnd/ovnd/")
}

// changedByImport is evaluated after the imports, and before any test starts a node.
var changedByImport = map[string]bool{
	"gRPC's unary interceptor":  isOurs(prometheus.UnaryClientInterceptor),
	"gRPC's stream interceptor": isOurs(prometheus.StreamClientInterceptor),
	"gRPC's default resolver":   !strings.HasPrefix(fmt.Sprintf("%T", resolver.Get("passthrough")), "*passthrough."),
	"etcd's segment size":       wal.SegmentSizeBytes != 64_000_000,
	"SwarmKit's retry interval": ca.GetCertRetryInterval != 2*time.Second,
	"logrus's standard logger":  logrus.StandardLogger().Out != os.Stderr,
	"moby's logger":             mobylog.L.Logger != logrus.StandardLogger(),
	"gVisor's logger":           !gvisorlog.IsLogging(gvisorlog.Info),
}

func TestImportChangesNoGlobals(t *testing.T) {
	for what, changed := range changedByImport {
		if changed {
			t.Errorf("importing the package changes %s", what)
		}
	}
}
