package broker

import (
	"encoding/json"
	"errors"

	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/wire"
)

// forwardedConnectHeader is a CONNECT that another node has admitted.
type forwardedConnectHeader struct {
	Peer     json.RawMessage  // see IdentityCodec: as JSON within JSON, in either form else
	Assigned string           // see pendingConnect
	Step     session.AuthStep // likewise
	HasWill  bool             // it may have been left out
	Confirms bool             // the other node knows ownerAsks
	Connect  []byte           // the packet without its fixed header
}

// plainHellos is the first version of the protocol between nodes in which hellos are no JSON. They
// are then: flags u8 | peer, assigned identifier, method and data of the step, the length of each
// before it as a uvarint | CONNECT.
const plainHellos = 5

const (
	helloHasWill = 1 << iota
	helloStepDone
	helloConfirms
)

var errHello = errors.New("it cannot be read")

// encode gives the client in the words of a version.
func (v *forwardedConnectHeader) encode(version int) ([]byte, error) {
	if version < plainHellos {
		return json.Marshal(v)
	}
	b := make([]byte, 1, 16+len(v.Peer)+len(v.Assigned)+len(v.Step.Method)+len(v.Step.Data)+len(v.Connect))
	if v.HasWill {
		b[0] |= helloHasWill
	}
	if v.Step.Done {
		b[0] |= helloStepDone
	}
	if v.Confirms {
		b[0] |= helloConfirms
	}
	b = wire.AppendBytes(wire.AppendBytes(b, v.Peer), v.Assigned)
	b = wire.AppendBytes(wire.AppendBytes(b, v.Step.Method), v.Step.Data)
	return append(b, v.Connect...), nil
}

// decode takes one of any version. Its peer lies in b.
func (v *forwardedConnectHeader) decode(b []byte) error {
	switch {
	case len(b) == 0:
		return errHello
	case b[0] == '{':
		return json.Unmarshal(b, v)
	}
	v.HasWill, v.Step.Done = b[0]&helloHasWill != 0, b[0]&helloStepDone != 0
	v.Confirms = b[0]&helloConfirms != 0
	r := wire.Decoder{Rest: b[1:]}
	v.Peer, v.Assigned, v.Step.Method, v.Step.Data = r.Bytes(), r.Text(), r.Text(), append([]byte(nil), r.Bytes()...)
	if v.Connect = append([]byte(nil), r.Rest...); r.Bad {
		return errHello
	}
	return nil
}
