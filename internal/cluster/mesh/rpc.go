package mesh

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

// Requests between nodes use gRPC. They are infrequent, so their messages are encoded as JSON, like
// catalog commands. This allows new fields to be added and needs no generated code.

// service is the name of the gRPC service. Its version number changes only for incompatible
// changes.
const service = "millrace.cluster.v1.Node"

const tokenKey = "millrace-token"

// jsonCodec makes gRPC encode requests and responses as JSON.
type jsonCodec struct{}

func (jsonCodec) Name() string                       { return "json" }
func (jsonCodec) Marshal(v any) ([]byte, error)      { return json.Marshal(v) }
func (jsonCodec) Unmarshal(data []byte, v any) error { return json.Unmarshal(data, v) }

// maxRPCResponse limits requests and responses, in bytes. It fits a batch of clients with long
// IDs.
const maxRPCResponse = 32 << 20

// RPCMethod is a gRPC method that a node serves to other nodes.
type RPCMethod struct{ grpc.MethodDesc }

// NewRPCMethod returns a method with the given name and handler.
func NewRPCMethod[Q, A any](name string, answer func(context.Context, *Q) (*A, error)) RPCMethod {
	return RPCMethod{grpc.MethodDesc{MethodName: name, Handler: func(_ any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		q := new(Q)
		if err := decode(q); err != nil {
			return nil, err
		}
		return answer(ctx, q)
	}}}
}

// NewLateBoundRPCMethod is like NewRPCMethod, but the handler is a method of an object that is
// created only after the listener has started. Each call loads that object from receiverPtr. While
// the object is nil, calls fail with errNotReady.
func NewLateBoundRPCMethod[P, Q, A any](receiverPtr *atomic.Pointer[P], errNotReady error, name string, answer func(*P, context.Context, *Q) (*A, error)) RPCMethod {
	return NewRPCMethod(name, func(ctx context.Context, q *Q) (*A, error) {
		p := receiverPtr.Load()
		if p == nil {
			return nil, errNotReady
		}
		return answer(p, ctx, q)
	})
}

// newRPCServer returns a gRPC server that serves methods only to clients that present the token.
func newRPCServer(token string, methods []RPCMethod) *grpc.Server {
	desc := grpc.ServiceDesc{ServiceName: service, HandlerType: (*any)(nil)}
	for _, m := range methods {
		answer := m.Handler
		m.Handler = func(srv any, ctx context.Context, decode func(any) error, i grpc.UnaryServerInterceptor) (any, error) {
			from := rpcClientAddrFrom(ctx)
			if from.authErr != nil {
				return nil, status.Error(codes.Unauthenticated, from.authErr.Error())
			}
			md, _ := metadata.FromIncomingContext(ctx)
			if got := append(md.Get(tokenKey), "")[0]; !sameToken(got, token) {
				return nil, status.Error(codes.Unauthenticated, "the two nodes have different values for cluster.token")
			}
			from.markAuthenticated()
			return answer(srv, ctx, decode, i)
		}
		desc.Methods = append(desc.Methods, m.MethodDesc)
	}
	s := grpc.NewServer(grpc.ForceServerCodec(jsonCodec{}), grpc.ConnectionTimeout(helloTimeout), grpc.MaxRecvMsgSize(maxRPCResponse))
	s.RegisterService(&desc, nil)
	return s
}

// rpcClientAddrFrom returns the address and authentication state of the client from a handler's
// context.
func rpcClientAddrFrom(ctx context.Context) *rpcClientAddr {
	p, _ := grpcpeer.FromContext(ctx)
	return p.Addr.(*rpcClientAddr)
}

// RPCClient makes calls to other nodes.
type RPCClient struct {
	Token   string
	TLS     *tls.Config // nil disables TLS
	Network Network     // nil means TCP
	node    *peer       // the peer to call; if nil, the address passed to Call is dialed
}

// RPCClientFor returns a client that calls the given node. If the node is a known peer, the client
// dials it like the mesh does, directly or through a relay, and not at the address passed to Call.
func (m *Mesh) RPCClientFor(node uint64) *RPCClient {
	return &RPCClient{Token: m.o.Token, TLS: m.o.TLS, node: m.peer(node)}
}

func (c *RPCClient) dial(ctx context.Context, address string) (net.Conn, error) {
	if c.node == nil {
		return dial(ctx, c.Network, address, c.TLS, needsOwnerCheck(c.Network, c.TLS, c.Token))
	}
	return dialAnyRoute(c.node, c.node.dialVia)
}

// Call invokes a method on the node at an address and returns its response. A returned error holds
// the address and either the text of the remote error or the reason why the call failed.
func Call[A, Q any](ctx context.Context, c *RPCClient, address, method string, q *Q) (*A, error) {
	// gRPC needs no transport credentials, because the dialer sets up TLS.
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.ForceCodec(jsonCodec{}), grpc.MaxCallRecvMsgSize(maxRPCResponse)), grpc.WithNoProxy(), grpc.WithContextDialer(c.dial))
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
