package cluster

import (
	"reflect"

	"github.com/moby/swarmkit/v2/manager"
	"google.golang.org/grpc"
)

// remoteServer returns the gRPC server of a manager's remote API, which SwarmKit does not export.
// It returns nil until the manager has registered its services: it then takes its own listener from
// the channel remoteListener. TestManagerFields holds the two fields against SwarmKit.
func remoteServer(m *manager.Manager) *grpc.Server {
	fields := reflect.ValueOf(m).Elem()
	if fields.FieldByName("remoteListener").Len() > 0 {
		return nil
	}
	return (*grpc.Server)(fields.FieldByName("server").UnsafePointer())
}
