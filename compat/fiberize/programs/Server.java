// Replies with the request's path, for compare.py. Some requests collect garbage, overflow their
// stack and start a process.
import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;

public class Server {
    static int recurse() { return recurse() + 1; }

    public static void main(String[] arguments) throws Exception {
        var address = new InetSocketAddress("127.0.0.1", Integer.parseInt(arguments[0]));
        var server = HttpServer.create(address, 1024);
        server.setExecutor(task -> new Thread(task).start());
        server.createContext("/", exchange -> {
            String path = exchange.getRequestURI().getPath();
            byte[] reply = path.getBytes();
            if (path.endsWith("00")) {
                try { recurse(); } catch (StackOverflowError expected) { System.gc(); }
                reply = new ProcessBuilder("printf", path).start().getInputStream().readAllBytes();
            }
            exchange.sendResponseHeaders(200, reply.length);
            exchange.getResponseBody().write(reply);
            exchange.close();
        });
        server.start();
    }
}
