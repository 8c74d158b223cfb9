package broker

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// thinker is an Access whose answers come when a test wants them.
type thinker struct {
	asked  chan context.Context // each Connect puts its context here
	answer chan error           // and waits for this, or for its context
	recall atomic.Pointer[func(*ClientIdentity) (bool, error)]
}

func (a *thinker) Connect(ctx context.Context, p *ClientIdentity, password []byte) (Rights, error) {
	a.asked <- ctx
	select {
	case err := <-a.answer:
		p.User += "-" + string(password)
		return called{p}, err
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

func (a *thinker) Recall(p *ClientIdentity, _ []byte) (Rights, bool, error) {
	if a.recall.Load() == nil {
		return nil, false, nil
	}
	known, err := (*a.recall.Load())(p)
	return called{p}, known, err
}

// called may publish to the topic of its user's name.
type called struct{ *ClientIdentity }

func (n called) Publish(topic []byte, _ byte, _ bool) error {
	if string(topic) == "of/"+n.User {
		return nil
	}
	return &mqtt.Error{Code: mqtt.NotAuthorized}
}

func (called) Subscribe(string, byte) (bool, error) { return true, nil }

func (called) Receive([]byte) bool { return true }

func (called) Consume(string, string) error { return nil }

func (a *thinker) knows(f func(*ClientIdentity) (bool, error)) { a.recall.Store(&f) }

func thinking(t *testing.T) (*rig, *thinker) {
	a := &thinker{asked: make(chan context.Context, maxLogins), answer: make(chan error)}
	return newRig(t, func(o *Options) { o.Access = a }), a
}

// knock sends a CONNECT, and a ping that must wait for the answer.
func (r *rig) knock(t *testing.T, v mqtt.Version, id string) *peer {
	t.Helper()
	p := r.open(t, v)
	c := mqtt.Connect{Version: v, CleanStart: true, ClientID: []byte(id)}
	as("ann", "secret")(&c)
	p.write((*mqtt.Pingreq)(nil).Append(c.Append(nil, v), v))
	return p
}

func TestLoginTakesItsTime(t *testing.T) {
	r, a := thinking(t)
	p := r.knock(t, mqtt.V5, "slow")
	<-a.asked

	// Others are served meanwhile, those that Access knows by heart even without a login.
	a.knows(func(*ClientIdentity) (bool, error) { return true, nil })
	other := r.dial(t, mqtt.V311, "other", nil)
	other.quiet()

	a.answer <- nil
	p.read(mqtt.CONNACK, p.ack.Decode)
	if p.ack.Code != mqtt.Success {
		t.Fatal(p.ack.Code)
	}
	p.read(mqtt.PINGRESP, (&mqtt.Pingresp{}).Decode)
	m := mqtt.Publish{Topic: []byte("of/ann-secret"), QoS: 1, PacketID: 1}
	p.write(m.Append(nil, mqtt.V5))
	ack := mqtt.NewPuback(0, 0)
	p.read(mqtt.PUBACK, ack.Decode)
	if ack.Code != mqtt.NoMatchingSubscribers && ack.Code != mqtt.Success {
		t.Errorf("the name that the login found is not the publisher's: %v", ack.Code)
	}
}

func TestLoginWithoutAnAnswer(t *testing.T) {
	for _, v := range []mqtt.Version{mqtt.V311, mqtt.V5} {
		r, a := thinking(t)
		p := r.knock(t, v, "unlucky")
		<-a.asked
		a.answer <- errors.New("the server of users is away")
		if h, _ := p.closed(); h.Type != 0 {
			t.Errorf("version %v: a client that should come again was told %v", v, h.Type)
		}
		p = r.knock(t, v, "refused")
		<-a.asked
		a.answer <- &mqtt.Error{Code: mqtt.BadUserNameOrPassword}
		p.read(mqtt.CONNACK, p.ack.Decode)
		if p.ack.Code != mqtt.BadUserNameOrPassword {
			t.Errorf("version %v: %v", v, p.ack.Code)
		}
	}
}

func TestLoginEndsWithTheClient(t *testing.T) {
	r, a := thinking(t)
	p := r.open(t, mqtt.V5)
	p.write((&mqtt.Connect{Version: mqtt.V5, CleanStart: true, ClientID: []byte("hasty")}).Append(nil, mqtt.V5))
	ctx := <-a.asked
	p.c.Close()
	select {
	case <-ctx.Done():
	case <-time.After(loginTimeout / 2):
		t.Error("Access still thinks about a client that has gone")
	}
}

// Those who come when all logins are taken are sent away to come again, and nothing of them stays.
func TestLoginsAreBounded(t *testing.T) {
	r, a := thinking(t)
	var closed atomic.Int64
	const more = 50
	for range maxLoginsFromOne + more {
		p := r.knock(t, mqtt.V311, "")
		go func() { // ends with the connection
			if _, err := io.ReadFull(p.r, make([]byte, 4)); errors.Is(err, io.EOF) {
				closed.Add(1)
			}
		}()
	}
	for range maxLoginsFromOne {
		<-a.asked
	}
	for end := time.Now().Add(patience); closed.Load() < more && time.Now().Before(end); {
		time.Sleep(time.Millisecond)
	}
	if n := closed.Load(); n != more {
		t.Errorf("%d were sent away, want %d", n, more)
	}
	if n := len(a.asked); n != 0 {
		t.Errorf("%d logins too many", n)
	}
}

// A login that is good until a date ends the connection then, whatever the client's keep alive.
func TestLoginExpires(t *testing.T) {
	r, a := thinking(t)
	for _, keepAlive := range []uint16{0, 1000} {
		a.knows(func(p *ClientIdentity) (bool, error) {
			p.Expires = time.Now().Add(300 * time.Millisecond)
			return true, nil
		})
		began := time.Now()
		p := r.dial(t, mqtt.V5, "temporary", func(c *mqtt.Connect) { c.KeepAlive = keepAlive })
		h, body := p.closed()
		var d mqtt.Disconnect
		if err := d.Decode(mqtt.V5, h.Flags, body); h.Type != mqtt.DISCONNECT || err != nil || d.Code != mqtt.MaximumConnectTime {
			t.Errorf("keep alive %d: %v %v %v", keepAlive, h.Type, d.Code, err)
		}
		if lasted := time.Since(began); lasted < 250*time.Millisecond {
			t.Errorf("keep alive %d: ended after %v", keepAlive, lasted)
		}
	}
}

func (a *thinker) Review(p *ClientIdentity) (Rights, error) {
	if p.User == "gone" {
		return nil, &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "gone"}
	}
	return called{p}, nil
}

func TestReviewEndsWhoIsGone(t *testing.T) {
	r, a := thinking(t)
	a.knows(func(*ClientIdentity) (bool, error) { return true, nil })
	clients := map[string]*peer{}
	for _, user := range []string{"gone", "here", ""} {
		clients[user] = r.dial(t, mqtt.V5, "c-"+user, as(user, ""))
	}
	r.Review()
	h, body := clients["gone"].closed()
	var d mqtt.Disconnect
	if err := d.Decode(mqtt.V5, h.Flags, body); err != nil || d.Code != mqtt.NotAuthorized || string(d.Properties.ReasonString) != "gone" {
		t.Errorf("%v %v %v", h.Type, d.Code, err)
	}
	clients["here"].quiet()
	clients[""].quiet()
}
