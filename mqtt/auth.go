package mqtt

// Auth is an AUTH packet, one step of an enhanced authentication exchange (3.15). It exists only in
// MQTT 5.0.
//
//	| 1111 0000 | remaining length |
//	| reason code | property length | properties |   all absent for Success without properties
type Auth struct {
	Code ReasonCode // Success, ContinueAuthentication or ReAuthenticate
	// May contain Authentication Method, Authentication Data, Reason String and User Property.
	Properties Properties
}

// authCodes is the set of reason codes allowed in AUTH [MQTT-3.15.2-1].
var authCodes = newReasonCodeSet(Success, ContinueAuthentication, ReAuthenticate)

// Decode parses body, the bytes after the fixed header. Decoded properties alias body. It returns
// an [*Error] if the packet is invalid, if a reserved flag is set [MQTT-3.15.1-1], or if v is not
// V5.
//
// Authentication Method is required unless body is empty, a form that the specification allows for
// Success (3.15.2.1, 3.15.2.2.2).
func (a *Auth) Decode(v Version, flags byte, body []byte) (err error) {
	a.Code = Success
	a.Properties.Reset()
	if v != V5 {
		return errNotInV311
	}
	if err := checkFlags(v, AUTH, flags); err != nil {
		return err
	}
	if len(body) == 0 {
		return nil
	}
	a.Code = ReasonCode(body[0])
	if !authCodes.contains(a.Code) {
		return errReasonCode
	}
	rest, err := a.Properties.consume(body[1:], authProperties)
	if err != nil {
		return err
	}
	if len(rest) > 0 {
		return errTrailing
	}
	if !a.Properties.Has.Contains(PropAuthMethod) {
		return protocolError("Authentication Method is missing")
	}
	return nil
}

// Append appends the shortest encoding of the packet to dst and returns the extended slice. If v is
// not V5, it returns dst unchanged, because earlier versions have no AUTH packet.
func (a *Auth) Append(dst []byte, v Version) []byte {
	if v != V5 {
		return dst
	}
	if a.Code == Success && a.Properties.Has&authProperties == 0 {
		return append(dst, byte(AUTH)<<4, 0)
	}
	propertySize := a.Properties.size(authProperties)
	dst = appendHeader(dst, AUTH, 0, 1+varintSize(propertySize)+propertySize)
	return a.Properties.append(append(dst, byte(a.Code)), authProperties, propertySize)
}
