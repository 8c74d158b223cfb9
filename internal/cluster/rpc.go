package cluster

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	grpcpeer "google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// Questions between nodes go by gRPC. They are few, so that their messages are JSON, as are the
// commands of the catalog: fields can be added, and no code is generated.

// service is the name of the gRPC service. Its version changes when an old node could not
// understand a new one.
const service = "millrace.cluster.v1.Node"

const tokenKey = "millrace-token"

// jsonCodec makes gRPC encode requests and responses as JSON.
type jsonCodec struct{}

func (jsonCodec) Name() string                       { return "json" }
func (jsonCodec) Marshal(v any) ([]byte, error)      { return json.Marshal(v) }
func (jsonCodec) Unmarshal(data []byte, v any) error { return json.Unmarshal(data, v) }

// RPCMethod is a call that a node answers for other nodes.
type RPCMethod struct{ grpc.MethodDesc }

// Answer makes a method of a name and what answers it.
func Answer[Q, A any](name string, answer func(context.Context, *Q) (*A, error)) RPCMethod {
	return RPCMethod{grpc.MethodDesc{MethodName: name, Handler: func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		q := new(Q)
		if err := decode(q); err != nil {
			return nil, err
		}
		return answer(ctx, q)
	}}}
}

// AnswerBy is Answer with a method of a part that is made after the port is open. While there is
// none, the answer is the error missing.
func AnswerBy[P, Q, A any](part *atomic.Pointer[P], missing error, name string, answer func(*P, context.Context, *Q) (*A, error)) RPCMethod {
	return Answer(name, func(ctx context.Context, q *Q) (*A, error) {
		p := part.Load()
		if p == nil {
			return nil, missing
		}
		return answer(p, ctx, q)
	})
}

// serverOf makes a server that answers those who know the token.
func serverOf(token string, methods []RPCMethod) *grpc.Server {
	desc := grpc.ServiceDesc{ServiceName: service, HandlerType: (*any)(nil)}
	for _, m := range methods {
		answer := m.Handler
		m.Handler = func(srv any, ctx context.Context, decode func(any) error, i grpc.UnaryServerInterceptor) (any, error) {
			from := askerOf(ctx)
			if from.stranger != nil {
				return nil, status.Error(codes.Unauthenticated, from.stranger.Error())
			}
			md, _ := metadata.FromIncomingContext(ctx)
			if got := append(md.Get(tokenKey), "")[0]; !sameToken(got, token) {
				return nil, status.Error(codes.Unauthenticated, "the other side has another cluster.token")
			}
			from.know()
			return answer(srv, ctx, decode, i)
		}
		desc.Methods = append(desc.Methods, m.MethodDesc)
	}
	s := grpc.NewServer(grpc.ForceServerCodec(jsonCodec{}), grpc.ConnectionTimeout(helloTime))
	s.RegisterService(&desc, nil)
	return s
}

// askerOf says who asks a question that came to a port.
func askerOf(ctx context.Context) *rpcClientAddr {
	p, _ := grpcpeer.FromContext(ctx)
	return p.Addr.(*rpcClientAddr)
}

// RPCClient makes calls to other nodes.
type RPCClient struct {
	Token   string
	TLS     *tls.Config // nil: none
	Network Network     // nil: TCP
	node    *peer       // nil: the one at the address
}

// Caller gives one that asks a node, by whichever way there is. Its address says nothing then.
func (m *Mesh) Caller(node uint64) *RPCClient {
	return &RPCClient{Token: m.o.Token, TLS: m.o.TLS, node: m.peer(node)}
}

func (c *RPCClient) dial(ctx context.Context, address string) (net.Conn, error) {
	if c.node == nil {
		return dial(ctx, c.Network, address, c.TLS, byOwner(c.Network, c.TLS, c.Token))
	}
	return anyWay(c.node, c.node.reach)
}

// Ask asks the node at an address. The error says what it said, or why it could not be asked.
func Ask[A, Q any](ctx context.Context, c *RPCClient, address, method string, q *Q) (*A, error) {
	// TLS is below
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(jsonCodec{})), grpc.WithNoProxy(), grpc.WithContextDialer(c.dial))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", address, err)
	}
	a := new(A)
	err = conn.Invoke(metadata.AppendToOutgoingContext(ctx, tokenKey, c.Token), "/"+service+"/"+method, q, a)
	if s, ok := status.FromError(err); ok && err != nil {
		err = errors.New(s.Message())
	}
	if err = errors.Join(err, conn.Close()); err != nil {
		return nil, fmt.Errorf("%s: %w", address, err)
	}
	return a, nil
}
