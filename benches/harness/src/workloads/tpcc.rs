//! TPC-C, the benchmark of a wholesaler: transactions of many rows, of which a warehouse
//! and its districts are hot. From the "TPC Benchmark C Standard Specification", revision
//! 5.11: the mix of §5.2.3, the rows of §2.4 to §2.8, the random numbers of §2.1.6.
//!
//! Items are never written, and orders that are new have keys that nobody else knows: they
//! need no lock.

use rand::{Rng, RngExt};

use super::{Kind, Rows, Workload, drawn, uneven};

const WAREHOUSES: u32 = 10;
/// Districts per warehouse.
const DISTRICTS: u32 = 10;
/// Customers per district.
const CUSTOMERS: u32 = 3_000;
/// Distinct last names per district.
const NAMES: u32 = 1_000;
const ITEMS: u32 = 100_000;

const CUSTOMER_MASK: u32 = 1_023;
const NAME_MASK: u32 = 255;
const ITEM_MASK: u32 = 8_191;

const DISTRICT: u32 = WAREHOUSES;
/// The oldest order of a district that is not delivered.
const UNDELIVERED: u32 = DISTRICT + WAREHOUSES * DISTRICTS;
const CUSTOMER: u32 = UNDELIVERED + WAREHOUSES * DISTRICTS;
const STOCK: u32 = CUSTOMER + WAREHOUSES * DISTRICTS * CUSTOMERS;
const ROWS: u32 = STOCK + WAREHOUSES * ITEMS;

pub(super) const WORKLOAD: Workload = Workload {
    name: "TPC-C",
    rows: ROWS,
    draw: |random| drawn(&KINDS, random),
};

const KINDS: [Kind; 5] = [
    (45, new_order),
    (43, payment),
    (4, order_status),
    (4, delivery),
    (4, stock_level),
];

fn warehouse(random: &mut dyn Rng) -> u32 {
    random.random_range(0..WAREHOUSES)
}

/// Returns a remote warehouse with the given probability in percent, or else the home warehouse.
fn perhaps_another(random: &mut dyn Rng, warehouse: u32, percent: u32) -> u32 {
    if random.random_range(0..100) < percent {
        (warehouse + random.random_range(1..WAREHOUSES)) % WAREHOUSES
    } else {
        warehouse
    }
}

/// Draws a district and returns its global index.
fn district(random: &mut dyn Rng, warehouse: u32) -> u32 {
    warehouse * DISTRICTS + random.random_range(0..DISTRICTS)
}

fn customer(random: &mut dyn Rng, district: u32) -> u32 {
    CUSTOMER + district * CUSTOMERS + uneven(random, CUSTOMER_MASK, CUSTOMERS)
}

/// 60% of customers are looked up by last name, which selects the middle match.
fn customer_by_any_key(random: &mut dyn Rng, district: u32) -> u32 {
    if random.random_range(0..100) < 60 {
        CUSTOMER + district * CUSTOMERS + uneven(random, NAME_MASK, NAMES)
    } else {
        customer(random, district)
    }
}

fn new_order(random: &mut dyn Rng) -> Rows {
    let warehouse = warehouse(random);
    let district = district(random, warehouse);
    let customer = customer(random, district);
    let lines = random.random_range(5..=15);
    let stock = (0..lines).map(|_| {
        let supplier = perhaps_another(random, warehouse, 1);
        STOCK + supplier * ITEMS + uneven(random, ITEM_MASK, ITEMS)
    });
    Rows::new([warehouse, customer], stock.chain([DISTRICT + district]))
}

/// Adds the amount to the sums of the warehouse, of the district, and of the customer, who
/// may be one of another warehouse.
fn payment(random: &mut dyn Rng) -> Rows {
    let warehouse = warehouse(random);
    let own = district(random, warehouse);
    let home = match perhaps_another(random, warehouse, 15) {
        same if same == warehouse => own,
        other => district(random, other),
    };
    let customer = customer_by_any_key(random, home);
    Rows::new([], [warehouse, DISTRICT + own, customer])
}

fn order_status(random: &mut dyn Rng) -> Rows {
    let warehouse = warehouse(random);
    let district = district(random, warehouse);
    Rows::new([customer_by_any_key(random, district)], [])
}

/// Delivers one order of each district, and bills its customer.
fn delivery(random: &mut dyn Rng) -> Rows {
    let first = warehouse(random) * DISTRICTS;
    let districts = first..first + DISTRICTS;
    let rows = districts.flat_map(|district| [UNDELIVERED + district, customer(random, district)]);
    Rows::new([], rows)
}

/// §2.8.2.3 asks for committed reads only: no lock is kept on the stock.
fn stock_level(random: &mut dyn Rng) -> Rows {
    let warehouse = warehouse(random);
    Rows::new([DISTRICT + district(random, warehouse)], [])
}

#[cfg(test)]
mod tests {
    use super::super::tests::check_mix;
    use super::*;

    #[test]
    fn the_mix_is_that_of_the_specification() {
        let expected = [
            ("New-Order", 0.45),
            ("Payment", 0.43),
            ("Order-Status", 0.04),
            ("Delivery", 0.04),
            ("Stock-Level", 0.04),
        ];
        check_mix(&WORKLOAD, expected, |rows| {
            match (&rows.read[..], rows.written.len()) {
                // A payment has three rows, and an item may be ordered twice.
                ([_, _], 2..=16) => "New-Order",
                ([], 3) => "Payment",
                ([row], 0) if *row >= CUSTOMER => "Order-Status",
                ([_], 0) => "Stock-Level",
                ([], 20) => "Delivery",
                _ => "none",
            }
        });
    }
}
