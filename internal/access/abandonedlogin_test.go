package access_test

import (
	"context"
	"crypto/tls"
	"net"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// stalledAccess never accepts a client. It reports the start and the end of each login.
type stalledAccess chan error

func (a stalledAccess) Connect(ctx context.Context, _ *millrace.Peer, _ []byte) (millrace.Rights, error) {
	a <- nil
	<-ctx.Done()
	a <- ctx.Err()
	return nil, ctx.Err()
}

// A login ends as soon as its client gives up, on every transport.
func TestLoginOfDepartedClientIsCanceled(t *testing.T) {
	for _, backend := range []string{"auto", "portable"} {
		for _, kind := range []millrace.ListenerType{millrace.MQTT, millrace.MQTTS, millrace.WS, millrace.WSS} {
			t.Run(backend+"/"+string(kind), func(t *testing.T) {
				cfg, logins := nodetest.NewAdminConfig(t), make(stalledAccess, 2)
				l := millrace.Listener{Type: kind, Address: "127.0.0.1:0"}
				if kind == millrace.MQTTS || kind == millrace.WSS {
					files := nodetest.NewAuthority(t).WriteServerKey().TLS
					l.TLS = millrace.TLS{Cert: files.Cert, Key: files.Key}
				}
				cfg.Listeners = map[string]millrace.Listener{"test": l}
				if backend == "portable" {
					cfg.Network.Backend = "portable"
				}
				n, err := millrace.Start(t.Context(), cfg, nodetest.Discard(), millrace.WithAccess(logins))
				if err != nil {
					t.Fatal(err)
				}
				defer n.Stop(context.Background())
				socket, err := net.Dial("tcp", n.Addr("test").String())
				if err != nil {
					t.Fatal(err)
				}
				if l.TLS.Cert != "" {
					socket = tls.Client(socket, &tls.Config{InsecureSkipVerify: true})
				}
				stream := socket
				if kind == millrace.WS || kind == millrace.WSS {
					if stream, err = wire.Upgrade(socket, "localhost", "/mqtt", []string{"mqtt"}, nil); err != nil {
						t.Fatal(err)
					}
				}
				stream.SetDeadline(time.Now().Add(time.Minute))
				stream.Write(wire.Connect{ClientID: "impatient", Clean: true}.Bytes())
				<-logins
				socket.Close()
				if err := <-logins; err != context.Canceled {
					t.Errorf("the login ended with %v, want %v", err, context.Canceled)
				}
			})
		}
	}
}
