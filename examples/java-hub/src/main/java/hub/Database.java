package hub;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** One transaction on java-hub.sqlite. Closing it without a commit rolls it back. */
final class Database implements AutoCloseable {
  private static final String BEGIN =
      """
      BEGIN IMMEDIATE;
      CREATE TABLE IF NOT EXISTS accounts (iban PRIMARY KEY, name, town, country, cents);
      CREATE TABLE IF NOT EXISTS outgoing (
        type, reference, xml, iban, cents, status, due_ms DEFAULT 0);
      CREATE TABLE IF NOT EXISTS incoming (sender, reference, xml);
      CREATE TABLE IF NOT EXISTS handled (id PRIMARY KEY, xml);
      INSERT OR IGNORE INTO accounts
      VALUES ('DE89370400440532013000', 'Jonas Achterberg', 'Bonn', 'DE', 5000000);
      """;

  private final Connection connection;

  Database() throws SQLException {
    connection = DriverManager.getConnection("jdbc:sqlite:java-hub.sqlite?busy_timeout=60000");
    try (var statement = connection.createStatement()) {
      statement.executeUpdate(BEGIN);
    } catch (SQLException error) {
      connection.close();
      throw error;
    }
  }

  List<Map<String, String>> query(String sql, Object... values) throws SQLException {
    try (var statement = prepare(sql, values);
        var result = statement.executeQuery()) {
      var rows = new ArrayList<Map<String, String>>();
      while (result.next()) {
        var row = new HashMap<String, String>();
        for (int column = 1; column <= result.getMetaData().getColumnCount(); column++) {
          row.put(result.getMetaData().getColumnName(column), result.getString(column));
        }
        rows.add(row);
      }
      return rows;
    }
  }

  /** Returns the number of changed rows. */
  int update(String sql, Object... values) throws SQLException {
    try (var statement = prepare(sql, values)) {
      return statement.executeUpdate();
    }
  }

  void commit() throws SQLException {
    update("COMMIT");
  }

  @Override
  public void close() throws SQLException {
    connection.close();
  }

  private PreparedStatement prepare(String sql, Object... values) throws SQLException {
    var statement = connection.prepareStatement(sql);
    for (int index = 0; index < values.length; index++) {
      statement.setObject(index + 1, values[index]);
    }
    return statement;
  }
}
