package build

import (
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
)

// RegisterCodec lets builds have file names that are not UTF-8. It changes gRPC for the whole process, because BuildKit's
// sessions take no codec as an option. So only a main package calls it, from init.
func RegisterCodec() {
	encoding.RegisterCodecV2(codec{encoding.GetCodecV2(grpcproto.Name)})
}

// A codec lets BuildKit's messages carry file names and commands that are not UTF-8, which gRPC's codec refuses.
// BuildKit's own codec would also change how SwarmKit's messages are decoded.
type codec struct{ encoding.CodecV2 }

// A vtMessage has methods of vtprotobuf, as BuildKit's messages have.
type vtMessage interface {
	Reset()
	MarshalVT() ([]byte, error)
	UnmarshalVT(data []byte) error
}

func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	m, ok := v.(vtMessage)
	if !ok {
		return c.CodecV2.Marshal(v)
	}
	data, err := m.MarshalVT()
	return mem.BufferSlice{mem.SliceBuffer(data)}, err
}

func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	m, ok := v.(vtMessage)
	if !ok {
		return c.CodecV2.Unmarshal(data, v)
	}
	whole := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer whole.Free()
	m.Reset()
	return m.UnmarshalVT(whole.ReadOnlyData())
}
