package cluster

import (
	"context"
	"strings"
	"testing"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// A busyManager refuses to remove a network a number of times, because of a task.
type busyManager struct {
	swarmapi.ControlClient
	refusals int
	service  bool // the task's service exists
}

func (m *busyManager) RemoveNetwork(context.Context, *swarmapi.RemoveNetworkRequest, ...grpc.CallOption) (*swarmapi.RemoveNetworkResponse, error) {
	if m.refusals--; m.refusals >= 0 {
		return nil, status.Error(codes.FailedPrecondition, "network n is in use by task t")
	}
	return &swarmapi.RemoveNetworkResponse{}, nil
}

func (m *busyManager) GetTask(context.Context, *swarmapi.GetTaskRequest, ...grpc.CallOption) (*swarmapi.GetTaskResponse, error) {
	return &swarmapi.GetTaskResponse{Task: &swarmapi.Task{ID: "t", ServiceID: "s", Slot: 1, ServiceAnnotations: swarmapi.Annotations{Name: "web"}}}, nil
}

func (m *busyManager) GetService(context.Context, *swarmapi.GetServiceRequest, ...grpc.CallOption) (*swarmapi.GetServiceResponse, error) {
	if !m.service {
		return nil, status.Error(codes.NotFound, "service s not found")
	}
	return &swarmapi.GetServiceResponse{Service: &swarmapi.Service{ID: "s"}}, nil
}

func (m *busyManager) GetNode(context.Context, *swarmapi.GetNodeRequest, ...grpc.CallOption) (*swarmapi.GetNodeResponse, error) {
	return nil, status.Error(codes.NotFound, "node not found")
}

// TestRemoveNetworkAfterService removes a network right after its services, as `stack rm`
// does. The manager ends their tasks a moment later.
func TestRemoveNetworkAfterService(t *testing.T) {
	n := &swarmapi.Network{ID: "n", Spec: swarmapi.NetworkSpec{Annotations: swarmapi.Annotations{Name: "net"}}}
	if _, err := removeNetwork(t.Context(), &busyManager{refusals: 3}, n); err != nil {
		t.Error(err)
	}
	if _, err := removeNetwork(t.Context(), &busyManager{refusals: 3, service: true}, n); err == nil || !strings.Contains(err.Error(), "network net is in use by task web.1") {
		t.Errorf("removal below a running service: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := removeNetwork(ctx, &busyManager{refusals: 3}, n); err == nil {
		t.Error("the wait goes on although the client has gone")
	}
}
