import com.google.gson.JsonElement;
import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import java.io.File;
import java.io.FileInputStream;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Parameter;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Base64;
import java.util.Scanner;
import okhttp3.Interceptor;
import okhttp3.Response;
import okhttp3.ResponseBody;
import org.openapitools.client.ApiClient;
import org.openapitools.client.JSON;
import org.openapitools.client.api.DefaultApi;

/**
 * Makes the call on each line of its input with a generated client. It prints what the server sent
 * and what the client made of it. Every JSON response gets a field that the client does not know.
 */
public class ClientDriver {
  private static JsonObject report;

  public static void main(String[] args) throws Exception {
    var client = new ApiClient().setBasePath(args[0]).setSslCaCert(new FileInputStream(args[1]));
    var http = client.getHttpClient().newBuilder().addInterceptor(ClientDriver::intercept);
    client.setHttpClient(http.build()).setReadTimeout(0).setTempFolderPath(".");
    for (var input = new Scanner(System.in); input.hasNextLine(); ) {
      var call = JsonParser.parseString(input.nextLine()).getAsJsonObject();
      client.setBearerToken(call.get("token").getAsString());
      report = new JsonObject();
      try {
        report.addProperty("read", encode(serialize(invoke(new DefaultApi(client), call))));
      } catch (InvocationTargetException error) {
        report.addProperty("error", error.getCause().toString());
      }
      System.out.println(report);
    }
  }

  private static Object invoke(DefaultApi api, JsonObject call) throws Exception {
    var method =
        Arrays.stream(DefaultApi.class.getMethods())
            .filter(candidate -> candidate.getName().equals(call.get("method").getAsString()))
            .findFirst()
            .orElseThrow();
    var arguments = new ArrayList<Object>();
    for (var parameter : method.getParameters()) {
      var name = parameter.getType() == String.class ? parameter.getName() : "body";
      arguments.add(convert(call.getAsJsonObject("arguments").remove(name), parameter));
    }
    if (call.getAsJsonObject("arguments").size() > 0) {
      throw new IllegalArgumentException(method + " does not take " + call.get("arguments"));
    }
    return method.invoke(api, arguments.toArray());
  }

  private static Object convert(JsonElement value, Parameter parameter) throws Exception {
    if (parameter.getType() == File.class) {
      return Files.writeString(new File("request").toPath(), value.getAsString()).toFile();
    }
    return JSON.getGson().fromJson(value, parameter.getType());
  }

  private static byte[] serialize(Object result) throws Exception {
    if (result instanceof File file) {
      return Files.readAllBytes(file.toPath());
    }
    var text = result instanceof String string ? string : JSON.serialize(result);
    return text.getBytes(StandardCharsets.UTF_8);
  }

  private static Response intercept(Interceptor.Chain chain) throws java.io.IOException {
    var response = chain.proceed(chain.request());
    var type = response.body().contentType();
    var content = response.body().bytes();
    var isJson = type.subtype().equals("json");
    if (isJson) {
      var document = JsonParser.parseString(new String(content, StandardCharsets.UTF_8));
      document.getAsJsonObject().addProperty("added_later", "text");
      content = document.toString().getBytes(StandardCharsets.UTF_8);
    }
    report.addProperty("is_json", isJson);
    report.addProperty("sent", encode(content));
    return response.newBuilder().body(ResponseBody.create(content, type)).build();
  }

  private static String encode(byte[] content) {
    return Base64.getEncoder().encodeToString(content);
  }
}
