package cluster

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// A message that is too large to store is rejected, whichever nodes own the receiving sessions. The
// messages before and after it are not affected.
func TestOversizedMessageIsRejected(t *testing.T) {
	c := start(t, 3, "limits.max_packet_size=32MiB")
	ctx := within(t)
	kept := func(node int, id string) *client.Client {
		t.Helper()
		o := client.Options{ClientID: id}
		o.Properties.Has, o.Properties.SessionExpiry = o.Properties.Has.With(mqtt.PropSessionExpiry), 600
		l, err := c.connect(ctx, node, o)
		if err != nil {
			t.Fatal(err)
		}
		return l
	}
	sub := kept(0, "away")
	if err := sub.SubscribeTo(ctx, 2, "t"); err != nil {
		t.Fatal(err)
	}
	if err := sub.Close(); err != nil {
		t.Fatal(err)
	}
	pub := kept(1, "publisher")
	defer pub.Close()
	const long = 20 << 20
	var want []int
	for _, qos := range []byte{1, 2} {
		var tokens []*client.Token
		sizes := []int{400_000, long, 11}
		for _, size := range sizes {
			token, err := pub.Start(ctx, &mqtt.Publish{Topic: []byte("t"), QoS: qos, Payload: make([]byte, size)})
			if err != nil {
				t.Fatal(err)
			}
			tokens = append(tokens, token)
		}
		for i, token := range tokens {
			err := token.Wait(ctx)
			refused, is := errors.AsType[*client.PublishError](err)
			if err != nil && !is || is != (sizes[i] == long) || is && refused.Code != mqtt.QuotaExceeded {
				t.Fatalf("%d bytes at QoS %d: %v", sizes[i], qos, err)
			}
			if err == nil {
				want = append(want, sizes[i])
			}
		}
	}
	sub = kept(2, "away")
	defer sub.Close()
	var got []int
	for range want {
		soon, cancel := context.WithTimeout(ctx, 30*time.Second)
		m, err := sub.Receive(soon)
		cancel()
		if err != nil {
			t.Fatalf("%v, after %v of %v", err, got, want)
		}
		got = append(got, len(m.Payload))
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
