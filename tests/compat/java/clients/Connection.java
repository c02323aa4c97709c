package clients;

import java.io.*;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.requests.ResponseHeader;

/** A connection to one broker, for requests that the clients do not let their users shape. */
final class Connection implements Closeable {
    private final Socket socket;
    /** The bytes of the client id, and bytes that follow each request's body inside its frame. */
    byte[] clientId = "compat".getBytes(StandardCharsets.UTF_8);
    byte[] trailer = {};
    /** Whether each ~ of a request becomes a byte that is not UTF-8. */
    boolean garbles;

    Connection(Node broker) throws IOException {
        this(new Socket(broker.host(), broker.port()));
    }

    Connection(Socket socket) throws IOException {
        this.socket = socket;
        socket.setSoTimeout(Run.TIMEOUT_MS);
    }

    ApiMessage call(ApiMessage request, int version) throws IOException {
        ApiKeys key = ApiKeys.forId(request.apiKey());
        ObjectSerializationCache cache = new ObjectSerializationCache();
        ByteBuffer frame = ByteBuffer.allocate(15 + clientId.length + request.size(cache, (short) version) + trailer.length);
        frame.putInt(0).putShort(key.id).putShort((short) version).putInt(1).putShort((short) clientId.length).put(clientId);
        if (key.requestHeaderVersion((short) version) >= 2) {
            frame.put((byte) 0);
        }
        request.write(new ByteBufferAccessor(frame), cache, (short) version);
        frame.put(trailer).putInt(0, frame.position() - 4);
        for (int i = 4; garbles && i < frame.position(); i++) {
            if (frame.get(i) == '~') {
                frame.put(i, (byte) 0xff);
            }
        }
        socket.getOutputStream().write(frame.array(), 0, frame.position());

        DataInputStream input = new DataInputStream(socket.getInputStream());
        byte[] bytes = new byte[input.readInt()];
        input.readFully(bytes);
        ByteBuffer buffer = ByteBuffer.wrap(bytes);
        ResponseHeader.parse(buffer, key.responseHeaderVersion((short) version));
        ApiMessage response = key.messageType.newResponse();
        response.read(new ByteBufferAccessor(buffer), (short) version);
        if (buffer.hasRemaining()) {
            throw new IOException(buffer.remaining() + " bytes follow the response");
        }
        return response;
    }

    /** Throws if the code is an error. */
    static void check(short code, String message) throws Run.Refusal {
        if (code != 0) {
            throw new Run.Refusal(Errors.forCode(code).name(), message);
        }
    }

    @Override
    public void close() throws IOException {
        socket.close();
    }
}
