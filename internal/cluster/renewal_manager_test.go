package cluster

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"testing"
	"time"

	swarmapi "github.com/moby/swarmkit/v2/api"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/ovnd/ovnd/crypto/swarmtest"
)

// twoMembers is the control API of a swarm with the nodes "worker" and "manager", whose tokens have these names too.
type twoMembers struct{ swarmapi.ControlClient }

func (twoMembers) ListClusters(context.Context, *swarmapi.ListClustersRequest, ...grpc.CallOption) (*swarmapi.ListClustersResponse, error) {
	root := swarmapi.RootCA{JoinTokens: swarmapi.JoinTokens{Worker: "worker", Manager: "manager"}}
	return &swarmapi.ListClustersResponse{Clusters: []*swarmapi.Cluster{{RootCA: root}}}, nil
}

func (twoMembers) GetNode(_ context.Context, req *swarmapi.GetNodeRequest, _ ...grpc.CallOption) (*swarmapi.GetNodeResponse, error) {
	role, ok := map[string]swarmapi.NodeRole{"worker": swarmapi.NodeRoleWorker, "manager": swarmapi.NodeRoleManager}[req.NodeID]
	if !ok {
		return nil, status.Error(codes.NotFound, "no such node")
	}
	return &swarmapi.GetNodeResponse{Node: &swarmapi.Node{ID: req.NodeID, Role: role}}, nil
}

func TestRenewalNeedsTokenAndMembership(t *testing.T) {
	for _, c := range []struct{ node, token, refusal string }{
		{"worker", "", needsWorkerToken},
		{"worker", "wrong", needsWorkerToken},
		{"manager", "worker", needsManagerToken},
		{"removed", "manager", unknownNode},
		{"worker", "worker", ""},
		{"manager", "manager", ""},
	} {
		expired := &x509.Certificate{Subject: pkix.Name{CommonName: c.node}, NotAfter: time.Now().Add(-time.Hour)}
		resp, err := new(localNode).answerRenewal(t.Context(), twoMembers{}, expired, renewRequest{Token: c.token})
		// This node has no CA with which to sign.
		if resp.Refusal != c.refusal || errors.Is(err, errManagerNotReady) != (c.refusal == "") {
			t.Errorf("%+v: refusal %q, error %v", c, resp.Refusal, err)
		}
	}
}

func TestRenewalNeedsTheSwarmsCertificate(t *testing.T) {
	issue := func() ([]*x509.Certificate, *x509.CertPool) {
		ca, err := swarmtest.New("swarm")
		if err != nil {
			t.Fatal(err)
		}
		cred, _ := ca.Worker("worker")
		leaf, err := x509.ParseCertificate(cred.Chain[0])
		if err != nil {
			t.Fatal(err)
		}
		return []*x509.Certificate{leaf}, cred.Roots
	}
	own, roots := issue()
	foreign, _ := issue()
	if err := verifyAtAnyTime(own, roots, "swarm"); err != nil {
		t.Error(err)
	}
	if verifyAtAnyTime(foreign, roots, "swarm") == nil || verifyAtAnyTime(own, roots, "another") == nil {
		t.Error("a certificate of another CA or swarm is accepted")
	}
}
