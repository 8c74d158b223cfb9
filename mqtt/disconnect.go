package mqtt

// Disconnect is a DISCONNECT packet, the last packet on a connection (3.14). Clients can send it in
// every protocol version, servers only in MQTT 5.0.
//
//	| 1110 0000 | remaining length |
//	| reason code: V5; absent when it is NormalDisconnection and there are no properties |
//	| property length | properties: V5; absent when there are none |
type Disconnect struct {
	Code ReasonCode // always NormalDisconnection before MQTT 5.0
	// Properties may contain Session Expiry Interval (sent by clients only), Server Reference (sent
	// by servers only), Reason String and User Property.
	Properties Properties
}

// disconnectCodes is the set of reason codes allowed in DISCONNECT [MQTT-3.14.2-1].
var disconnectCodes = newReasonCodeSet(NormalDisconnection, DisconnectWithWill, UnspecifiedError, MalformedPacket, ProtocolError,
	ImplementationSpecificError, NotAuthorized, ServerBusy, ServerShuttingDown, KeepAliveTimeout, SessionTakenOver,
	TopicFilterInvalid, TopicNameInvalid, ReceiveMaximumExceeded, TopicAliasInvalid, PacketTooLarge, MessageRateTooHigh,
	QuotaExceeded, AdministrativeAction, PayloadFormatInvalid, RetainNotSupported, QoSNotSupported, UseAnotherServer,
	ServerMoved, SharedSubscriptionsNotSupported, ConnectionRateExceeded, MaximumConnectTime,
	SubscriptionIdentifiersNotSupported, WildcardSubscriptionsNotSupported)

// Decode parses body, the bytes after the fixed header. Decoded properties alias body. It returns
// an [*Error] if the packet is invalid or a reserved flag is set [MQTT-3.14.1-1].
func (d *Disconnect) Decode(v Version, flags byte, body []byte) (err error) {
	d.Code = NormalDisconnection
	d.Properties.Reset()
	if err := checkFlags(v, DISCONNECT, flags); err != nil {
		return err
	}
	if len(body) == 0 {
		return nil
	}
	if v != V5 {
		return errTrailing
	}
	d.Code = ReasonCode(body[0])
	if !disconnectCodes.contains(d.Code) {
		return errReasonCode
	}
	rest := body[1:]
	if len(rest) > 0 {
		if rest, err = d.Properties.consume(rest, disconnectProperties); err != nil {
			return err
		}
	}
	if len(rest) > 0 {
		return errTrailing
	}
	return nil
}

// Append appends the shortest encoding of the packet to dst and returns the extended slice. Before
// MQTT 5.0, Code and Properties are omitted.
func (d *Disconnect) Append(dst []byte, v Version) []byte {
	switch {
	case v != V5 || d.Code == NormalDisconnection && d.Properties.Has&disconnectProperties == 0:
		return append(dst, byte(DISCONNECT)<<4, 0)
	case d.Properties.Has&disconnectProperties == 0:
		return append(dst, byte(DISCONNECT)<<4, 1, byte(d.Code))
	}
	propertySize := d.Properties.size(disconnectProperties)
	dst = appendHeader(dst, DISCONNECT, 0, 1+varintSize(propertySize)+propertySize)
	return d.Properties.append(append(dst, byte(d.Code)), disconnectProperties, propertySize)
}
