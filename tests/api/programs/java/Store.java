// Java's own HTTP client with its defaults, which offer HTTP/2 with every request. Throws where it finds something wrong.
import java.io.ByteArrayInputStream;
import java.net.URI;
import java.net.URLEncoder;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublisher;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Random;

public class Store {
    static final HttpClient CLIENT = HttpClient.newHttpClient();

    static byte[] send(HttpRequest.Builder request, int status) throws Exception {
        var answer = CLIENT.send(request.build(), BodyHandlers.ofByteArray());
        if (answer.statusCode() != status) throw new AssertionError(answer);
        return answer.body();
    }

    /** Arguments: the URL of a container, and a token. */
    public static void main(String[] arguments) throws Exception {
        for (int size : new int[] {0, 5, 70_000, 9 << 20}) {
            byte[] body = new byte[size];
            new Random(size).nextBytes(body);
            BodyPublisher[] framings = {BodyPublishers.ofByteArray(body), BodyPublishers.ofInputStream(() -> new ByteArrayInputStream(body))};
            for (BodyPublisher framing : framings) {
                for (boolean asks : new boolean[] {false, true}) {
                    String name = "n\u00e4me/a b+c%?# " + size + " " + framing.contentLength() + " " + asks;
                    URI url = URI.create(arguments[0] + "/" + URLEncoder.encode(name, StandardCharsets.UTF_8).replace("+", "%20"));
                    var request = HttpRequest.newBuilder(url).header("X-Auth-Token", arguments[1]);
                    send(request.copy().expectContinue(asks).PUT(framing), 201);
                    if (!Arrays.equals(send(request, 200), body)) throw new AssertionError(name);
                }
            }
        }
    }
}
