package build

import (
	"testing"

	"github.com/tonistiigi/fsutil/types"
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
)

func TestCodecIsNeeded(t *testing.T) {
	grpcs := encoding.GetCodecV2(grpcproto.Name)
	file := &types.Stat{Path: "caf\xe9"}
	if _, err := grpcs.Marshal(file); err == nil {
		t.Error("gRPC's codec now carries a name that is not UTF-8: remove ours")
	}
	data, err := codec{grpcs}.Marshal(file)
	if err != nil {
		t.Fatal(err)
	}
	var got types.Stat
	if err := (codec{grpcs}).Unmarshal(data, &got); err != nil || got.Path != file.Path {
		t.Errorf("%q, %v, want %q", got.Path, err, file.Path)
	}
}
